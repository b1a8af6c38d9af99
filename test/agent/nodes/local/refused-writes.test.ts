/** While the store refuses writes, a call changes everything or nothing: memory, the agent's records and the catalog agree. */
import http from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { LocalAgent } from '../../../../src/agent/nodes/local/local-agent.ts'
import { LocalRecords } from '../../../../src/agent/nodes/local/local-records.ts'
import type { Txn } from '../../../../src/agent/state/store/store.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { compareText } from '../../../../src/lib/collections/order.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

const full = new MeshError('unavailable', 'the store cannot write: its disk is full')

async function scene(t: Test) {
  const base = await catalogScene()
  const clock = new FakeClock()
  const { store, tables, catalog } = base
  const node = {
    id: '',
    node: 'alpha',
    address: '127.0.0.1',
    datacenter: 'dc1',
    taggedAddresses: null,
    meta: null,
    createIndex: 0,
    modifyIndex: 0,
  }
  const agent = new LocalAgent({ store, tables, catalog, node, clock, logger: silentLogger(), sidecarPorts: { min: 21000, max: 21255 } })
  t.teardown(async () => {
    await agent.close()
    await base.close()
  })
  await agent.start()
  // Writes that still fit: a disk is often full in the middle of a call.
  let room = Infinity
  const txn = store.txn.bind(store)
  store.txn = (given: Txn) => (room-- > 0 ? txn(given) : Promise.reject(full))
  const state = async () => {
    const stored = await new LocalRecords(store, 'alpha').load()
    const shown = (checks: Iterable<{ checkId: string; status: string }>) =>
      Object.fromEntries(
        [...checks].map(({ checkId, status }) => [checkId, status] as const).sort(([one], [other]) => compareText(one, other)),
      )
    const services = (all: Iterable<{ id: string; port?: number }>) => [...all].map(({ id, port }) => `${id}:${port}`).sort()
    return {
      memory: { services: services(agent.services().values()), checks: shown(agent.checks().values()) },
      records: {
        services: services(stored.services),
        // Other checks run again after a restart: their stored status does not count.
        checks: shown(
          stored.checks.map(({ check, definition }) =>
            definition && !definition.ttlMs ? (agent.checks().get(check.checkId) ?? check) : check,
          ),
        ),
      },
      catalog: {
        services: services(tables.nodeServices('alpha').value?.services ?? []),
        checks: shown(tables.checksOfNode('alpha').value.filter(({ checkId }) => checkId !== 'serfHealth')),
      },
      meta: tables.node('alpha').value?.meta ?? {},
    }
  }
  /** The call with room for 0, 1 and 2 writes, then with enough. */
  const calls = async (name: string, call: () => Promise<void>) => {
    const before = await state()
    t.same([before.records, before.catalog], [before.memory, before.memory], `before ${name}: all agree`)
    let refusals = 0
    for (const writes of [0, 1, 2]) {
      room = writes
      const error = await call().then(
        () => undefined,
        (thrown: unknown) => thrown,
      )
      room = Infinity
      if (error === undefined) break
      refusals += 1
      t.equal(error, full)
      t.same(await state(), before, `${name}: refused after ${writes} writes, and nothing has changed`)
    }
    t.ok(refusals > 0, `${name} was refused`)
    const after = await state()
    t.strictNotSame(after, before, `${name}, repeated, has worked`)
    t.same([after.records, after.catalog], [after.memory, after.memory], `after ${name}: all agree`)
    return after.memory
  }
  return { agent, clock, calls, state, store, tables }
}

const web = {
  name: 'web',
  port: 8080,
  checks: [
    { id: 'first', ttlMs: 60_000, status: 'passing' as const },
    { id: 'second', ttlMs: 60_000 },
  ],
  connect: { sidecarService: {} },
}

void t.test('each call of a local agent is done whole or not at all', async t => {
  const { agent, calls, state } = await scene(t)
  const checks = {
    first: 'passing',
    second: 'critical',
    'service:web-sidecar-proxy:1': 'critical',
    'service:web-sidecar-proxy:2': 'critical',
  }
  const services = ['web-sidecar-proxy:21000', 'web:8080']
  t.same(await calls('register', () => agent.registerService(web)), { services, checks })
  t.same((await calls('register anew', () => agent.registerService({ ...web, port: 8081 }))).services, [
    'web-sidecar-proxy:21000',
    'web:8081',
  ])
  const fewer = { ...web, checks: web.checks.slice(0, 1) }
  await calls('replace checks', () => agent.registerService(fewer, { replaceExistingChecks: true }))
  await calls('report', () => agent.updateTtl('first', 'warning', 'slow'))
  await calls('add a check', () => agent.registerCheck({ id: 'more', name: 'more', serviceId: 'web', ttlMs: 60_000 }))
  await calls('remove a check', () => agent.deregisterCheck('more'))
  await calls('maintenance', () => agent.setServiceMaintenance('web', true))
  await calls('end of maintenance', () => agent.setServiceMaintenance('web', false))
  await calls('maintenance of the node', () => agent.setNodeMaintenance(true))
  await calls('end of maintenance of the node', () => agent.setNodeMaintenance(false))
  await calls('node meta', () => agent.describeNode({ rack: 'r2' }))
  t.same((await state()).meta, { rack: 'r2' })
  t.same(await calls('deregister', () => agent.deregisterService('web')), { services: [], checks: {} })
})

void t.test('a check that a refused call had stopped goes on', async t => {
  const { agent, clock, store } = await scene(t)
  await agent.registerService(web)
  const txn = store.txn.bind(store)
  store.txn = () => Promise.reject(full)
  await t.rejects(agent.deregisterService('web'), full)
  store.txn = txn
  t.equal(agent.checks().get('first')?.status, 'passing')
  await clock.advance(61_000)
  t.match(agent.checks().get('first'), { status: 'critical', output: 'TTL expired' })
})

void t.test('a new check of a serving service begins with its first result', async t => {
  const { agent, tables, clock } = await scene(t)
  let status = 200
  let answers = true
  const server = http.createServer((_, response) => void (answers && response.writeHead(status).end()))
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    server.closeAllConnections()
    server.close()
  })
  const check = { http: `http://127.0.0.1:${(server.address() as AddressInfo).port}/`, intervalMs: 10_000 }
  const seen: string[] = []
  const register = async (id: string, checks: object[]) => {
    await agent.registerService({ name: 'api', id, port: 1, checks: checks.map((each, i) => ({ ...check, id: `${id}-${i}`, ...each })) })
    return tables.checksOfInstance('alpha', id).map(each => each.status)
  }
  const watch = tables.subscribe(
    () => tables.checksOfNode('alpha').topics,
    () => seen.push(...tables.checksOfInstance('alpha', 'live').map(each => each.status)),
  )
  t.teardown(() => watch.close())
  t.same(await register('live', []), [])
  t.same(await register('live', [{}]), ['passing'], 'a service without a check serves')
  t.same(await register('live', [{}, {}]), ['passing', 'passing'])
  t.notOk(seen.includes('critical'), 'it was never critical')
  t.same(await register('live', [{}, {}, { status: 'warning' }]), ['passing', 'passing', 'warning'], 'a status that is given counts')
  t.same(await register('new', [{}]), ['critical'], 'a new service begins critical, as in Consul')

  answers = false
  const asked = new Promise(resolve => server.once('request', resolve))
  const late = register('live', [{}, {}, { status: 'warning' }, {}])
  await asked
  await clock.advance(1000)
  t.same(await late, ['passing', 'passing', 'warning', 'critical'], 'a first run that takes longer than a second is not waited for')
  answers = true
  status = 500
  t.same(await register('failing', []), [])
  t.same(await register('failing', [{}]), ['critical'], 'a failing one is critical at once')
})

void t.test('a TTL update during a registration is accepted, whether that is written or refused', async t => {
  const { agent, store, state } = await scene(t)
  await agent.registerService(web)
  const txn = store.txn.bind(store)
  for (const status of ['warning', 'critical'] as const) {
    let update: Promise<void> | undefined
    store.txn = given => {
      store.txn = txn
      update = agent.updateTtl('first', status, '')
      return status === 'warning' ? txn(given) : Promise.reject(full)
    }
    await agent.registerService({ ...web, tags: [status] }).catch((error: unknown) => t.equal(error, full))
    await update
    const { memory, records, catalog } = await state()
    t.same(memory.checks['first'], status, `${status}: the check has the updated status`)
    t.same(records, memory, `${status}: the stored records match the memory`)
    t.same(catalog, memory, `${status}: the catalog matches the memory`)
  }
})

void t.test('a pause of the agent does not count against the TTL of a check', async t => {
  const { agent, clock } = await scene(t)
  await agent.registerService({ ...web, connect: undefined })
  await clock.pause(90_000)
  await clock.advance(59_000)
  t.equal(agent.checks().get('first')?.status, 'passing')
  await clock.advance(1000)
  t.equal(agent.checks().get('first')?.status, 'critical')
})
