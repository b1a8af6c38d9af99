/** A node is identified by its id: its services stay with its data under another name, and after a restore on another machine. */
import { Writable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import t from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { pack, unpack } from '../../../../src/agent/state/backup/archive.ts'
import { Member, putMember } from '../../../../src/agent/mesh/members/members.ts'
import { createLogger } from '../../../../src/lib/log.ts'
import { agentParts, type AgentPartsOptions, type TestAgent } from '../../../support/scenes/agent-parts.ts'
import { needsLoopback } from '../../../support/needs.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { eventually } from '../../../support/until.ts'

const withoutSecondAddress = await needsLoopback('127.0.0.2')

/** The data directory determines the id. */
const start = (options: AgentPartsOptions) => agentParts({ ...options, config: { node_id: undefined, ...options.config } })

const external = {
  node: 'printer',
  address: '10.0.0.9',
  nodeMeta: { 'external-node': 'true' },
  service: { service: 'print', port: 9100 },
  check: { checkId: 'up', name: 'up', status: 'passing', serviceId: 'print' },
}

/** Nodes with their services, according to the catalog. */
function nodesOf({ parts: { tables } }: TestAgent): Record<string, string[]> {
  return Object.fromEntries(
    tables.nodes().value.map(({ node }) => [node, (tables.nodeServices(node).value?.services ?? []).map(each => each.id).sort()]),
  )
}

const checksOf = ({ parts: { localAgent } }: TestAgent) =>
  Object.fromEntries([...localAgent.checks()].map(([id, { node, status }]) => [id, `${status} on ${node}`]))

t.test('under another name an agent keeps its id, its services and their checks, and the old name goes', async t => {
  const dir = temporaryDirectory('node')
  const before = await start({ dir, nodeName: 'old-host' })
  const { localAgent, catalog } = before.parts
  await catalog.register(external)
  await localAgent.registerService({ name: 'web', port: 80, check: { ttlMs: 60_000, status: 'passing' }, connect: { sidecarService: {} } })
  await localAgent.registerCheck({ name: 'disk', ttlMs: 60_000, status: 'passing' })
  await localAgent.registerCheck({ name: 'follows', aliasNode: 'old-host', aliasService: 'web' })
  const { nodeId } = before.parts.config
  await before.close()
  for (const nodeName of ['new-host', 'NEW-host', 'new-host']) {
    const after = await start({ dir, nodeName })
    t.equal(after.parts.config.nodeId, nodeId)
    t.same(nodesOf(after), { [nodeName]: ['consul', 'web', 'web-sidecar-proxy'], printer: ['print'] })
    t.match(checksOf(after), { 'service:web': `passing on ${nodeName}`, disk: `passing on ${nodeName}`, follows: `passing on ${nodeName}` })
    await after.close()
  }
})

t.test('servers of another cluster that were registered here stay when the agent starts again', async t => {
  const dir = temporaryDirectory('node')
  const before = await start({ dir })
  await before.parts.catalog.register({
    node: 'server-7',
    address: '10.0.0.7',
    nodeMeta: { 'consul-version': '1.16.4' },
    service: { service: 'consul', port: 8300 },
    check: { checkId: 'serfHealth', name: 'Serf Health Status', status: 'passing' },
  })
  await before.close()
  const after = await start({ dir })
  t.teardown(() => after.close())
  t.same(nodesOf(after), { alpha: ['consul'], 'server-7': ['consul'] })
})

t.test('a default check of a sidecar follows the address of its host', { skip: withoutSecondAddress }, async t => {
  const dir = temporaryDirectory('node')
  const before = await start({ dir })
  await before.parts.localAgent.registerService({ name: 'web', port: 80, connect: { sidecarService: {} } })
  await before.close()
  const after = await start({ dir, config: { advertise_addr: '127.0.0.2' } })
  t.teardown(() => after.close())
  const output = () => after.parts.localAgent.checks().get('service:web-sidecar-proxy:1')?.output ?? ''
  await eventually(() => output() !== '')
  t.match(output(), '127.0.0.2:21000')
})

t.test('a restored agent runs what the saved one ran, whatever its name, and loses nothing at its next start', async t => {
  const lost = await start({ nodeName: 'lost' })
  const { localAgent, catalog, backup } = lost.parts
  await catalog.register(external)
  await localAgent.registerService({ name: 'web', port: 1, check: { tcp: '127.0.0.1:1', intervalMs: 1000, status: 'passing' } })
  await localAgent.registerService({ name: 'beats', check: { ttlMs: 60_000, status: 'passing' } })
  await localAgent.registerService({ name: 'plain' })
  const archive = await buffer((await backup.save()).archive)
  await lost.close()
  for (const nodeName of ['lost', 'found']) {
    const dir = temporaryDirectory('node')
    const found = await start({ dir, nodeName })
    await found.parts.localAgent.registerService({ name: 'own' })
    await found.parts.backup.restore([archive])
    const expected = { [nodeName]: ['beats', 'consul', 'own', 'plain', 'web'], printer: ['print'] }
    t.same(nodesOf(found), expected)
    t.same(checksOf(found)['service:beats'], `passing on ${nodeName}`)
    await eventually(() => found.parts.tables.checkOf(nodeName, 'service:web')?.status === 'critical')
    await found.close()
    const again = await start({ dir, nodeName })
    t.same(nodesOf(again), expected)
    await again.close()
  }
})

t.test('what a backup does not say of a check is replaced by what can be known', async t => {
  const lost = await start({ nodeName: 'lost' })
  const { localAgent, backup } = lost.parts
  await localAgent.registerService({ name: 'web', port: 1, check: { http: 'http://127.0.0.1:1/', intervalMs: 1000, status: 'passing' } })
  await localAgent.registerService({ name: 'beats', check: { ttlMs: 60_000, status: 'passing' }, connect: { sidecarService: { port: 2 } } })
  const state: Buffer[] = []
  const meta = await unpack((await backup.save()).archive, chunk => state.push(Buffer.from(chunk)))
  await lost.close()
  // In the form of earlier releases.
  const lines = Buffer.concat(state).toString().split('\n')
  const earlier = Buffer.from(lines.filter(line => !line.includes('"key":"local/')).join('\n'))
  const dir = temporaryDirectory('node')
  const found = await start({ dir, nodeName: 'found' })
  await found.parts.backup.restore(pack({ meta, state: [earlier], stateBytes: earlier.length }, 0))
  const services = ['beats', 'beats-sidecar-proxy', 'consul', 'web']
  t.same(nodesOf(found), { found: services })
  await found.parts.localAgent.updateTtl('service:beats', 'warning', 'it is known')
  await eventually(() => found.parts.tables.checkOf('found', 'service:web')?.status === 'critical')
  await found.close()
  const again = await start({ dir, nodeName: 'found' })
  t.teardown(() => again.close())
  t.same(nodesOf(again), { found: services })
})

t.test('data of a release that kept no records of a restored agent keep its services too', async t => {
  const dir = temporaryDirectory('node')
  const before = await start({ dir })
  await before.parts.localAgent.registerService({ name: 'web', port: 1 })
  await before.store.txn({ ops: [{ op: 'delete-prefix', prefix: keys.localAll() }] })
  await before.close()
  const lines: string[] = []
  const stream = new Writable({ write: (chunk, _encoding, done) => (lines.push(String(chunk)), done()) })
  const after = await start({ dir, logger: createLogger({ level: 'warn', stream }) })
  t.teardown(() => after.close())
  t.same(nodesOf(after), { alpha: ['consul', 'web'] })
  t.match(lines.join(''), /takes over the services of a restored one/)
})

t.test('data of an earlier release that know all that ran say nothing at their first start', async t => {
  const dir = temporaryDirectory('node')
  const before = await start({ dir })
  await before.parts.localAgent.registerService({ name: 'web', port: 1, check: { tcp: '127.0.0.1:1', intervalMs: 60_000 } })
  await before.store.txn({ ops: [keys.localNode(), keys.localConfigured()].map(key => ({ op: 'delete', key })) })
  await before.close()
  const lines: string[] = []
  const stream = new Writable({ write: (chunk, _encoding, done) => (lines.push(String(chunk)), done()) })
  const after = await start({ dir, logger: createLogger({ level: 'warn', stream }) })
  t.teardown(() => after.close())
  t.same(nodesOf(after), { alpha: ['consul', 'web'] })
  t.same(lines, [])
})

t.test('a node is removed with all that is on it when its agent is gone, and external ones are not touched', async t => {
  const agent = await start({})
  t.teardown(() => agent.close())
  const { localAgent, catalog } = agent.parts
  await catalog.register(external)
  const serfHealth = { checkId: 'serfHealth', name: 'Serf Health Status', status: 'passing' }
  await catalog.register({ node: 'gone', address: '10.0.0.7', service: { service: 'api' }, check: serfHealth })
  t.same(await localAgent.removeNode('gone'), true, 'the node of a lost agent is removed')
  t.same(await localAgent.removeNode('printer'), false, 'an external node is not removed')
  t.same(await localAgent.removeNode('alpha'), false, "the agent's own node is not removed")
  t.same(nodesOf(agent), { alpha: ['consul'], printer: ['print'] })
})

t.test('a server that hosts have joined does not start under another datacenter', async t => {
  const dir = temporaryDirectory('node')
  await (await agentParts({ dir, datacenter: 'first' })).close()
  const renamed = await agentParts({ dir, datacenter: 'east' })
  const host = Member.parse({ id: '7e2a1a8e-7f7c-4b6b-8a4e-0c8c4c1f0f01', name: 'app-1', joinedAt: 1, changedAt: 1 })
  await renamed.store.txn({ ops: putMember(host) })
  await renamed.close()
  await t.rejects(agentParts({ dir, datacenter: 'dc1' }), /holds the datacenter east, .* start it with --datacenter east/)
  await (await agentParts({ dir, datacenter: 'east' })).close()
})
