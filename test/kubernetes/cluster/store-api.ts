// The API of store.yaml: HTTP at 8080, gRPC health at 9090 and metrics at 9102. It keeps one connection to Redis, and runs psql for each query.
import { execFile } from 'node:child_process'
import { createServer } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import { connect, type Socket } from 'node:net'
import { promisify } from 'node:util'

let lastCallMs = 0
let inFlight = 0
let redis: Socket | undefined

/** Has no timeout, so a connection that outlives its server blocks the load (linkerd2#5871). */
function ping(): Promise<string> {
  if (!redis?.writable) redis = connect(6379, 'redis-0.redis').on('error', () => {})
  const socket = redis.resume()
  return new Promise((resolve, reject) => {
    const fail = () => reject(new Error('the connection to Redis was closed'))
    socket.once('close', fail).once('data', data => {
      socket.off('close', fail)
      resolve(data.toString())
    })
    socket.write('PING\r\n')
  })
}

const routes: Record<string, () => Promise<string>> = {
  '/redis': ping,
  '/postgres': async () => (await promisify(execFile)('psql', ['-Atc', 'select 6 * 7'])).stdout,
}

createServer(({ url = '' }, response) => {
  if (url === '/healthz') return void response.end()
  inFlight += 1
  void (routes[url]?.() ?? Promise.resolve('orders'))
    .then(
      body => response.end(body),
      (error: Error) => response.writeHead(500).end(error.message),
    )
    .finally(() => {
      inFlight -= 1
      lastCallMs = performance.now()
    })
}).listen(8080)

createHttp2Server((request, response) => {
  request.resume()
  response.setHeader('content-type', 'application/grpc')
  response.addTrailers({ 'grpc-status': '0' })
  // The message says SERVING.
  response.end(Buffer.from([0, 0, 0, 0, 2, 8, 1]))
}).listen(9090)

createServer((_, response) => response.end('orders_total 1')).listen(9102)

// Exits once Kubernetes has sent it no calls for a while.
process.on('SIGTERM', () => {
  lastCallMs = performance.now()
  setInterval(() => inFlight === 0 && performance.now() - lastCallMs > 3000 && process.exit(0), 100)
})
