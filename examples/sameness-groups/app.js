// The app of this example: `node app.js CLUSTER PORT`. It responds with the name of its cluster. After a request for /break it responds
// with 503, but still passes its health check, until a request for /repair.
import { createServer } from 'node:http'

const [cluster, port] = process.argv.slice(2)
let isBroken = false

createServer(({ url }, response) => {
  if (url === '/break' || url === '/repair') isBroken = url === '/break'
  response.statusCode = isBroken && url === '/' ? 503 : 200
  response.end(`${cluster} ${response.statusCode}\n`)
}).listen(Number(port), '127.0.0.1')
