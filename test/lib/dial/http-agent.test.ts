// The HTTP requests of isthmus itself, over connections that were opened before the request.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { ownRequest } from '../../../src/lib/dial/http-agent.ts'
import { issue } from '../../support/partner-pki.ts'

t.test("a request succeeds although the server's handshake is already unread", async t => {
  const { cert, key } = issue('server')
  const script = `const server = https.createServer(JSON.parse(process.argv[1]), (_, response) => response.end())
    server.listen(0, '127.0.0.1', () => console.log(String(server.address().port)))`
  const server = spawn(process.execPath, ['-e', script, JSON.stringify({ cert, key })], { stdio: ['ignore', 'pipe', 'inherit'] })
  t.teardown(() => void server.kill())
  const socket = connect(Number(await once(server.stdout, 'data')), '127.0.0.1')
  await once(socket, 'connect')
  const secured = connectTls({ socket, rejectUnauthorized: false })
  await new Promise(resolve => process.nextTick(resolve))
  // While this process is blocked, the server's reply to the ClientHello arrives.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300)
  const [response] = await once(ownRequest({ createConnection: () => secured }).end(), 'response')
  t.equal(response.resume().statusCode, 200, 'the handshake does not count as a stale response')
})
