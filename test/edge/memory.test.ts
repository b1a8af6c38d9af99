// The resident memory of a real API gateway: with 10,000 idle browsers, and while large bodies are read slowly. Reads it where Linux shows it.
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer, request as requestHttp1, type IncomingMessage, type Server } from 'node:http'
import { connect as connectHttp2 } from 'node:http2'
import type { AddressInfo, Socket } from 'node:net'
import t, { type Test } from 'tap'
import { endHeaders, endStream, frame, frames, RawClient, request } from '../proxy/http2/frames.ts'
import { mebibyte, readSlowly, skip as withoutProc, type SlowlyRead } from '../proxy/slow-reader-cases.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'
import { schemes, writeListeners } from './strangers.ts'

t.setTimeout(1_800_000)
const skip = (process.env['ISTHMUS_DEEP'] !== '1' && 'runs with ISTHMUS_DEEP=1') || withoutProc
const browsers = 10_000

async function startGateway(t: Test, app: Server) {
  const cluster = await ClusterProcess.startInsecure('east')
  await once(app.listen(0, '127.0.0.1'), 'listening')
  t.teardown(async () => {
    await Promise.all([...cluster.proxies.values()].map(each => each.stop('SIGKILL')))
    await cluster.stop()
    app.close().closeAllConnections()
  })
  const write = (entry: object) => cluster.api('PUT', '/v1/config', entry)
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http', LocalRequestTimeoutMs: 600_000 })
  await write({ Kind: 'service-resolver', Name: 'api', RequestTimeout: '10m' })
  const Port = (app.address() as AddressInfo).port
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', Port, Connect: { SidecarService: {} } })
  const entrance = await writeListeners(write, ['api'])
  await cluster.proxy('api', 'sidecar', '--for', 'api')
  await cluster.proxy('edge', 'gateway', '--kind', 'api', '--name', 'edge', '--address', `127.0.0.1:${(await freePorts(1))[0]}`)
  const answer = (_: unknown, response: NodeJS.WritableStream) => void response.end('ok')
  app.on('request', answer)
  await until('the app answers', async () => (await call(entrance('api', 'http').port, '/')).status === 200)
  app.off('request', answer)
  const memory = () => 1024 * Number(/VmRSS:\s*(\d+)/.exec(readFileSync(`/proc/${cluster.pid('edge')}/status`, 'utf8'))![1])
  return { entrance, memory }
}

const headers = Object.entries({
  'user-agent': `Mozilla/5.0 ${'a'.repeat(100)}`,
  accept: 'text/html,application/xhtml+xml',
  'accept-encoding': 'gzip, br',
  cookie: `session=${'c'.repeat(400)}`,
})
const page = `${'p'.repeat(20_000)}</html>`

function sendRequest(socket: Socket, alpn: string): void {
  if (alpn === 'h2') new RawClient(socket).send(frame(frames.headers, endHeaders | endStream, 1, request('/', headers)))
  else socket.write(`GET / HTTP/1.1\r\nHost: api\r\n${headers.map(each => `${each.join(': ')}\r\n`).join('')}\r\n`)
}

// Most of a connection with TLS is buffers of Node and OpenSSL.
for (const [scheme, alpn, mostMib] of [
  ['https', 'h2', 950],
  ['https', 'http/1.1', 950],
  ['http', 'http/1.1', 300],
] as const)
  t.test(`${browsers} idle browsers with ${scheme} and ${alpn}, each after one request`, { skip }, async t => {
    const app = createServer()
    const { entrance, memory } = await startGateway(t, app)
    app.on('request', (_, response) => response.end(page))
    const before = memory()
    const sockets: Socket[] = []
    t.teardown(() => sockets.forEach(each => each.destroy()))
    const visit = async () => {
      while (sockets.length < browsers) {
        const socket = entrance('api', scheme).dial(alpn)
        sockets.push(socket)
        sendRequest(socket, alpn)
        await new Promise((resolve, reject) => {
          let last = ''
          socket.on('data', (chunk: Buffer) => (last = last.slice(-10) + chunk.toString('latin1')).includes('</html>') && resolve(true))
          socket.on('error', reject).on('close', () => reject(new Error(`closed after ${JSON.stringify(last.slice(-200))}`)))
        })
      }
    }
    await Promise.all(Array.from({ length: 20 }, visit))
    const report = `${Math.round(memory() / mebibyte)} MiB, ${Math.round(before / mebibyte)} MiB without them`
    t.comment(report)
    t.ok(memory() < mostMib * mebibyte, report)
    t.equal(sockets.filter(each => each.destroyed).length, 0, 'all are still connected')
  })

t.test('a slow reader of a large body', { skip }, async t => {
  const app = createServer()
  const { entrance, memory } = await startGateway(t, app)
  for (const scheme of schemes) {
    const { dial } = entrance('api', scheme)
    const session = connectHttp2(`${scheme}://api`, { createConnection: () => dial('h2') }).on('error', () => {})
    t.teardown(() => session.destroy())
    const clients: Record<string, SlowlyRead['ask']> = {
      'HTTP/1.1': method => {
        const sent = requestHttp1({ method, headers: { host: 'api' }, createConnection: () => dial() })
        return [sent, once(sent, 'response').then(([response]) => response as IncomingMessage)]
      },
      'HTTP/2': method => {
        const stream = session.request({ ':method': method })
        return [stream, once(stream, 'response').then(() => stream)]
      },
    }
    for (const [version, ask] of Object.entries(clients))
      await t.test(`${scheme}, ${version}`, t => readSlowly(t, { bodyBytes: 128 * mebibyte, app, memory: () => [memory()], ask }))
  }
})
