/** What the requests of `visible-cases.ts` are about: a catalog, keys, a session and the rest, and the requests themselves. */
import { PreparedQuery } from '../../../../src/mesh/catalog/prepared-query.ts'
import type { HttpTestAgent } from '../../../support/scenes/agent-parts.ts'
import { call, type Answer } from '../../../support/processes.ts'
import type { VisibleCase } from './visible-cases.ts'

export interface VisibleScene {
  /** Puts back what requests have removed. */
  fill: () => Promise<void>
  ask: (request: VisibleCase, token: string) => Promise<Answer>
}

/** `root` may write config entries. */
export async function visibleScene(agent: HttpTestAgent, root: string): Promise<VisibleScene> {
  const { catalog, localAgent, kv, queries, sessions, events } = agent.parts
  const ids: Record<string, string> = {}
  const fill = async () => {
    const instance = (node: string, service: string) => ({
      node,
      address: '10.0.0.1',
      service: { id: service, service },
      checks: [{ checkId: `${service}-check`, name: 'c', serviceId: service, status: 'passing' }],
    })
    await catalog.register({ ...instance('n1', 'web'), check: { checkId: 'own', name: 'own', status: 'passing' } })
    await catalog.register(instance('n1', 'db'))
    await catalog.register(instance('n2', 'web'))
    await localAgent.registerService({
      id: 'app1',
      name: 'app',
      port: 80,
      check: { id: 'app-ttl', ttlMs: 3_600_000 },
      connect: { sidecarService: { name: '' } },
    })
    for (const key of ['a/x', 'a/y', 'a']) await kv.put(key, Buffer.from('1'), {})
    if (!agent.parts.tables.session(ids['session'] ?? '').value)
      ids['session'] = await sessions.create({
        name: '',
        node: 'n1',
        lockDelayMs: 0,
        behavior: '',
        ttl: '',
        nodeChecks: [],
        serviceChecks: null,
      })
    if (!agent.parts.tables.preparedQuery(ids['query'] ?? '').value)
      ids['query'] = await queries.create(PreparedQuery.parse({ name: 'web-q', service: { service: 'web' } }))
  }
  await fill()
  events.fire({
    ID: '7e2a1a8e-7f7c-4b6b-8a4e-0c8c4c1f0f01',
    Name: 'deploy',
    Payload: null,
    NodeFilter: '',
    ServiceFilter: '',
    TagFilter: '',
    Version: 1,
  })
  const imported = {
    node: { ...agent.parts.tables.node('n1').value!, peerName: 'east' },
    service: { ...agent.parts.tables.serviceOf('n1', 'web')!, id: 'billing', service: 'billing', peerName: 'east' },
    checks: [],
  }
  await catalog.replaceImported('east', 'billing', [imported], Date.now())
  for (const entry of [
    { Kind: 'service-intentions', Name: 'db', Sources: [{ Name: 'web', Action: 'allow' }] },
    { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'web', Consumers: [{ Peer: 'east' }] }] },
    { Kind: 'ingress-gateway', Name: 'gate', Listeners: [{ Port: 80, Protocol: 'tcp', Services: [{ Name: 'web' }] }] },
  ]) {
    await call(agent.server.port, '/v1/config', { method: 'PUT', body: entry, headers: { 'X-Consul-Token': root } })
  }
  const ask = ({ method = 'GET', route, path = route, body }: VisibleCase, token: string) =>
    call(
      agent.server.port,
      path.replaceAll(/\{(\w+)\}/g, (_all, id: string) => ids[id]!),
      // Node does not frame the body of a DELETE by itself.
      { method, body, headers: { 'X-Consul-Token': token, ...(method === 'DELETE' && { 'Transfer-Encoding': 'chunked' }) } },
    )
  return { fill, ask }
}
