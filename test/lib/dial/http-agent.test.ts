// The first HTTP request on a TLS connection, whose unread handshake Node could take for a stale response.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { type ClientRequest, request } from 'node:http'
import { request as requestHttps } from 'node:https'
import { connect } from 'node:net'
import t from 'tap'
import { httpAgent } from '../../../src/lib/dial/http-agent.ts'
import { streamHandleOf } from '../../../src/lib/node-internals/handles.ts'
import { connectTls } from '../../../src/lib/tls/connect-tls.ts'
import { issue } from '../../support/partner-pki.ts'

const { cert, key } = issue('server')
// The server answers a request for /twice with a second response, once it has read a line from its standard input.
const script = `const server = https.createServer(JSON.parse(process.argv[1]), ({ url, socket }, response) => {
    if (url === '/twice') process.stdin.once('data', () => socket.write('HTTP/1.1 500 Stale\\r\\nContent-Length: 0\\r\\n\\r\\n'))
    response.end()
  })
  server.listen(0, '127.0.0.1', () => console.log(String(server.address().port)))`
const server = spawn(process.execPath, ['-e', script, JSON.stringify({ cert, key })], { stdio: ['pipe', 'pipe', 'inherit'] })
t.teardown(() => void server.kill())
const port = Number(await once(server.stdout, 'data'))

/** Blocks this process until the kernel has unread bytes for the TLS socket, or for two seconds if Node has already read them. */
function blockUntilUnread(socket: object) {
  const tcp = streamHandleOf(socket)!['_parent']!
  for (let tries = 0; tries < 200 && tcp.hasPendingRead?.() === false; tries++)
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10)
}

async function statusOf(sent: ClientRequest) {
  const [response] = await once(sent.end(), 'response')
  await once(response.resume(), 'end')
  return response.statusCode
}

t.test("a request succeeds although the server's handshake is unread", async t => {
  const socket = connect(port, '127.0.0.1')
  await once(socket, 'connect')
  const secured = connectTls({ socket, rejectUnauthorized: false })
  await new Promise(resolve => process.nextTick(resolve))
  blockUntilUnread(secured)
  t.equal(await statusOf(request({ createConnection: () => secured })), 200)
})

t.test("a request succeeds although the server's session tickets are unread", async t => {
  const secured = connectTls({ host: 'localhost', port, rejectUnauthorized: false })
  await once(secured, 'secureConnect')
  await new Promise(resolve => setImmediate(resolve))
  blockUntilUnread(secured)
  t.equal(await statusOf(request({ createConnection: () => secured })), 200)
})

t.test('a POST of node:https succeeds through an agent of isthmus', async t => {
  const agent = httpAgent(true)
  const createConnection = agent.createConnection.bind(agent)
  agent.createConnection = (...given) => {
    const socket = createConnection(...given)
    process.nextTick(blockUntilUnread, socket)
    return socket
  }
  t.equal(await statusOf(requestHttps({ host: 'localhost', port, method: 'POST', agent, rejectUnauthorized: false })), 200)
})

t.test('a stale response on a used connection is not taken for that of the next request', async t => {
  const agent = httpAgent(true, { keepAlive: true })
  t.teardown(() => agent.destroy())
  const send = (path: string) => requestHttps({ host: 'localhost', port, path, agent, rejectUnauthorized: false })
  const first = send('/twice')
  await statusOf(first)
  await new Promise(resolve => setImmediate(resolve))
  server.stdin.write('\n')
  blockUntilUnread(first.socket!)
  const second = send('/')
  t.equal(await statusOf(second), 200, 'the request gets its own response')
  t.equal(second.reusedSocket, false, 'on a new connection')
})
