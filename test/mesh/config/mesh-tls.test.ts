// The writer of a mesh entry is warned exactly if a real handshake between two proxies with its settings fails.
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { connect, createServer } from 'node:tls'
import t from 'tap'
import { Mesh } from '../../../src/mesh/config/config-entry.ts'
import { meshTlsNotes, tlsLimits } from '../../../src/mesh/config/mesh-tls.ts'
import { contextOptions } from '../../../src/proxy/identity/tls.ts'
import { Mint } from '../../support/mint.ts'

const mint = new Mint()

const [aes, cbc, rsa] = ['ECDSA_WITH_AES_128_GCM_SHA256', 'ECDSA_WITH_AES_256_CBC_SHA', 'RSA_WITH_AES_128_GCM_SHA256'].map(
  each => `TLS_ECDHE_${each}`,
)
const settings = [
  {},
  { tlsMinVersion: 'TLSv1_3' },
  { tlsMaxVersion: 'TLSv1_1' },
  { cipherSuites: [rsa] },
  { cipherSuites: ['RC4'] },
  { tlsMaxVersion: 'TLSv1_2', cipherSuites: [aes, rsa] },
  { tlsMaxVersion: 'TLSv1_2', cipherSuites: [cbc, rsa] },
]

t.test('the warning agrees with a handshake for each pair of settings', async t => {
  const { certPem, keyPem } = await mint.leaf(await mint.root('a.consul'), { san: 'URI:spiffe://a.consul/ns/default/dc/a/svc/a' })
  const identity = { uri: '', certPem, keyPem, generation: '', validAfterMs: 0, validBeforeMs: 0 }
  const server = createServer(socket => socket.on('error', () => {})).listen(0, '127.0.0.1')
  t.teardown(() => server.close())
  await once(server, 'listening')
  const at = { host: '127.0.0.1', port: (server.address() as AddressInfo).port, rejectUnauthorized: false }
  for (const incoming of settings) {
    for (const outgoing of settings) {
      const entry = Mesh.parse({ kind: 'mesh', tls: { incoming, outgoing } })
      server.setSecureContext(contextOptions(identity, [], tlsLimits(entry.tls!.incoming)))
      const socket = connect({ ...at, ...contextOptions(identity, [], tlsLimits(entry.tls!.outgoing)) })
      const fails = await once(socket, 'secureConnect').then(
        () => false,
        () => true,
      )
      socket.destroy()
      t.equal(
        meshTlsNotes(entry).some(note => note.startsWith('no proxy')),
        fails,
        JSON.stringify(entry.tls),
      )
    }
  }
})
