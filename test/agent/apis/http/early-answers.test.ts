// A request that is refused before its body was read: clients that send all of it first get the answer, not a broken connection.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect, type AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { Relay } from '../../../../src/agent/client/relay/relay.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { TestLink } from '../../../support/network/server-link.ts'

const bodyBytes = 8 * 1024 * 1024

/** Sends the whole request before it reads anything, as many clients do. */
async function sendAll(url: string, target: string, headers: string): Promise<string> {
  const { hostname, port } = new URL(url)
  const socket = connect(Number(port), hostname)
  await once(socket, 'connect')
  socket.write(`PUT ${target} HTTP/1.1\r\n${headers}\r\n\r\n`)
  const isChunked = headers.includes('chunked')
  const part = Buffer.alloc(64 * 1024, 'x')
  for (let sent = 0; sent < bodyBytes; sent += part.length) {
    if (isChunked) socket.write(`${part.length.toString(16)}\r\n`)
    const isTaken = socket.write(part)
    if (isChunked) socket.write('\r\n')
    if (!isTaken) await once(socket, 'drain')
  }
  socket.end(isChunked ? '0\r\n\r\n' : '')
  return text(socket)
}

t.test('the answer arrives, and ends the connection where it says so', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const length = `Content-Length: ${bodyBytes}`
  for (const [target, headers, status, body] of [
    ['/v1/kv/big', `Host: localhost\r\n${length}`, 413, /^Request body\(8388608 bytes\) too large/],
    ['/v1/kv/big', 'Host: localhost\r\nTransfer-Encoding: chunked', 413, /^Request body\(\d+ bytes\) too large/],
    ['/v1/kv/big', `Host: foreign.example\r\n${length}`, 403, /foreign\.example/],
    ['/v1/status/leader', `Host: localhost\r\n${length}`, 405, /^method PUT not allowed/],
  ] as const) {
    const answer = await sendAll(agent.url, target, headers)
    t.match(answer, new RegExp(`^HTTP/1\\.1 ${status} `), `${target} ${headers}`)
    t.match(answer.split('\r\n\r\n')[1], body)
  }
})

t.test('so does that of a server, through the agent of another host', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const link = new TestLink({}, () => connect(Number(new URL(agent.url).port), '127.0.0.1'))
  const relay = new Relay({ link, node: 'host-a', defaultToken: () => '' })
  t.teardown(() => relay.close())
  const server = createServer((request, response) => relay.relay(request, response))
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => server.close())
  link.connect()
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  for (const framing of [`Content-Length: ${bodyBytes}`, 'Transfer-Encoding: chunked']) {
    const answer = await sendAll(url, '/v1/kv/big', `Host: localhost\r\n${framing}`)
    t.match(answer, /^HTTP\/1\.1 413 [^]*Request body\(\d+ bytes\) too large/, framing)
  }
})
