/** Two connected sockets on loopback, which are closed with the test. */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import net, { type AddressInfo, type Socket } from 'node:net'
import tls, { type TLSSocket } from 'node:tls'
import type { Test } from 'tap'

const host = '127.0.0.1'

export function tcpPair(t: Test) {
  return pair(t, net.createServer(), 'connection', port => net.connect(port, host))
}

export function tlsPair(t: Test) {
  const psk = randomBytes(32)
  const options = { host, pskCallback: () => ({ psk, identity: 'test' }), checkServerIdentity: () => undefined }
  return pair<TLSSocket>(t, tls.createServer({ pskCallback: () => psk }), 'secureConnection', port => tls.connect({ ...options, port }))
}

async function pair<S extends Socket>(t: Test, server: net.Server, event: string, connect: (port: number) => S) {
  await once(server.listen(0, host), 'listening')
  const near = connect((server.address() as AddressInfo).port)
  const [far] = (await once(server, event)) as [S]
  server.close()
  t.teardown(() => [near, far].forEach(each => each.destroy()))
  return { near, far }
}
