/** Access control of another host over the real connection to its server. */
import t, { type Test } from 'tap'
import { Connection, type NodeIdentity } from '../../../src/agent/client/link/connection.ts'
import type { NodeCall } from '../../../src/agent/mesh/members/joined-node.ts'
import { startNodePort } from '../../../src/agent/mesh/members/node-port.ts'
import { systemClock } from '../../../src/lib/clock.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { createCsr, createKey } from '../../../src/lib/tls/signing-request.ts'
import { nodeId } from '../../../src/mesh/names/spiffe.ts'
import type { TestAgent } from '../../support/scenes/agent-parts.ts'
import { eventually } from '../../support/until.ts'
import { accessScene } from './access-scene.ts'

/** Calls that the server has not answered yet. */
let running = 0

function counted(calls: Record<string, NodeCall>): Record<string, NodeCall> {
  const count =
    (call: NodeCall): NodeCall =>
    async (...given) => {
      running += 1
      try {
        return await call(...given)
      } finally {
        running -= 1
      }
    }
  return Object.fromEntries(Object.entries(calls).map(([path, call]) => [path, count(call)]))
}

const connect = (t: Test) => async (calls: Record<string, NodeCall>, server: TestAgent) => {
  const { ca } = server.parts
  const refused = () => {
    throw new Error('no node joins here')
  }
  const port = await startNodePort({
    host: '127.0.0.1',
    port: 0,
    datacenter: 'dc1',
    ca,
    join: refused,
    prove: refused,
    renew: refused,
    ownCertificate: () => undefined,
    calls: counted(calls),
    problemOf: () => undefined,
    nameOf: () => 'web-1',
    connected: () => ({ close() {} }),
    serve: tunnel => void tunnel.destroy(),
    clock: systemClock,
    logger: silentLogger(),
  })
  t.teardown(() => port.close())
  const key = await createKey()
  const uri = nodeId(ca.trustDomain, 'dc1', '0b5c3f6a-7c1e-4f4d-9b57-2f6a1f0f6d11')
  const { certPem } = await ca.signCsr(createCsr(key, uri), uri)
  const identity: NodeIdentity = {
    certPem,
    privateKeyPem: key.export({ type: 'pkcs8', format: 'pem' }),
    roots: ca.roots().value.roots.map(root => root.rootCert),
    trustDomain: ca.trustDomain,
    datacenter: 'dc1',
  }
  const connection = new Connection({
    addresses: () => [{ host: '127.0.0.1', port: port.port }],
    identity: () => identity,
    clock: systemClock,
    logger: silentLogger(),
  })
  t.teardown(() => connection.close())
  await connection.open()
  return connection
}

t.test('a revoked token is refused at once, and questions that are replaced end at the server', async t => {
  const { request, token, server, access } = await accessScene(t, { linkTo: connect(t) })
  const tokens = await Promise.all(Array.from({ length: 8 }, () => token('agent_prefix "" { policy = "read" }')))
  for (const { secretId } of tokens) {
    t.equal((await request('/v1/agent/metrics', secretId)).status, 200)
    // Longer than the time in which new tokens share a question.
    await new Promise(resolve => setTimeout(resolve, 150))
  }
  await eventually(() => running === 1)
  const { accessorId, secretId } = tokens[3]!
  await server.parts.acl.tokens.delete(accessorId)
  await eventually(() => access.resolver.resolve(secretId) instanceof Error)
  t.equal((await request('/v1/agent/metrics', secretId)).status, 403)
  t.equal((await request('/v1/agent/metrics', tokens[4]!.secretId)).status, 200)
})
