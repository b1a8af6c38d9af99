// The host with the app `api` and the imported ports in the model test of sharing. Its operations run against the real store, and are
// interrupted at each of their writes. No socket is opened: the clock stands still, and sidecars are registered as healthy.
import { shareCall } from '../../../../src/mesh/access/revoked-shares.ts'
import assert from 'node:assert/strict'
import { isDeepStrictEqual } from 'node:util'
import { ManagedServices } from '../../../../src/agent/operations/apps/managed-services.ts'
import { Catalog } from '../../../../src/agent/state/catalog/catalog.ts'
import { ConfigEntries } from '../../../../src/agent/state/catalog/entries/config-entries.ts'
import { collectPending } from '../../../../src/agent/state/catalog/pending-changes.ts'
import { LocalAgent } from '../../../../src/agent/nodes/local/local-agent.ts'
import { commitAppShare } from '../../../../src/agent/mesh/sharing/apps.ts'
import { importServices } from '../../../../src/agent/mesh/sharing/import.ts'
import { unimportServices } from '../../../../src/agent/mesh/sharing/unimport.ts'
import { resourcesFor } from '../../../../src/agent/mesh/snapshots/snapshots.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { parseAppUrl } from '../../../../src/mesh/catalog/app-url.ts'
import { Node } from '../../../../src/mesh/catalog/node.ts'
import { Upstream } from '../../../../src/mesh/catalog/service.ts'
import { serviceId } from '../../../../src/mesh/names/spiffe.ts'
import { compile, resourceKey, type SidecarPlan } from '../../../../src/mesh/plan/plan.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { requestFacts } from '../../../../src/mesh/routing/forwarded.ts'
import type { PeerCaller, ShareTerms } from '../../../../src/mesh/sharing/shares.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { east, type World } from '../snapshots/world.ts'
import { PortOwners } from '../../../../src/agent/state/catalog/port-owners.ts'

const node = 'n2'
const { signal } = new AbortController()
type Operation = (agent: Awaited<ReturnType<typeof startAgent>>) => Promise<unknown>

async function startAgent({ store: real, tables }: World, beforeWrite = () => {}) {
  const txn = async (given: any) => (beforeWrite(), real.txn(given))
  const store = { txn, list: real.list.bind(real), get: real.get.bind(real) } as any
  const parts = { store, tables, datacenter: 'dc1', clock: new FakeClock(), logger: silentLogger() }
  const own = Node.parse({ node, id: 'dddddddd-0000-0000-0000-000000000004', address: '10.0.0.2' })
  const localAgent = new LocalAgent({ ...parts, catalog: new Catalog(parts), node: own, sidecarPorts: { min: 21_000, max: 21_255 } })
  const register = localAgent.registerService.bind(localAgent)
  localAgent.registerService = (definition, options) => {
    definition.connect!.sidecarService!.checks = [{ ttlMs: 1e9, status: 'passing' }, { aliasService: definition.name }]
    return register(definition, options)
  }
  await localAgent.start()
  const managed = new ManagedServices({ ...parts, localAgent, collect: names => collectPending(node, names, parts) })
  return { tables, localAgent, managed, configEntries: new ConfigEntries(parts), portOwners: new PortOwners(store, tables) }
}

export const operations = {
  shareApp:
    (url: string, callers: PeerCaller[], terms: ShareTerms): Operation =>
    agent => {
      const request = { node, service: 'api', app: { url, address: parseAppUrl(url).host }, callers, terms, isDryRun: false }
      return agent.managed.operate('api', '', () =>
        agent.managed.commitApp('api', '', signal, () =>
          commitAppShare(request, agent, entries => ({ entries, lifts: callers.map(each => shareCall('api', each)) })),
        ),
      )
    },
  removeApp: (): Operation => agent => agent.managed.remove('api'),
  openPort:
    (destinationName: string, localBindPort: number): Operation =>
    ({ managed, ...parts }) => {
      const port = Upstream.parse({ destinationName, destinationPeer: 'east', localBindPort })
      const commit = () => importServices({ targets: [{ peer: 'east', services: [destinationName] }], callers: ['host'] }, parts)
      return managed.operate('host', '', () => managed.commitPort(port, '', signal, { isOpen: async () => true, commit }))
    },
  closePorts:
    (services: string[]): Operation =>
    async agent => {
      await unimportServices({ withdrawals: [{ peer: 'east', services, callers: ['host'] }] }, agent)
      await agent.managed.settleAll()
    },
}

export async function runOnHost(world: World, operation: Operation): Promise<void> {
  const agent = await startAgent(world)
  await operation(agent).finally(() => agent.localAgent.close())
}

/** Lists the calls that the host's sidecars would let through now, each with the app or the port that it uses. */
function passingCalls(world: World): string[] {
  const [app, host] = ['api', 'host'].map(name => {
    const { value } = resourcesFor(`${name}-sidecar-proxy`, { ...world.context, node }).reading
    return compile(new Map(value.map(each => [resourceKey(each), each]))) as SidecarPlan | undefined
  })
  const passing = [...(host?.upstreams.values() ?? [])].flatMap(({ name, problem, resource }) =>
    problem ? [] : `${resource.listen!.port} ${name}`,
  )
  if (!app?.self.app!.port && !app?.self.app!.tls) return passing
  for (const caller of ['web', 'other'])
    for (const request of ['GET /v1/x', 'DELETE /v1/x', 'GET /admin']) {
      const principal = app.authorizer.identify(serviceId(east, 'dc', caller))
      const [method, path] = request.split(' ')
      if (principal && app.authorizer.authorize(principal, requestFacts(method!, path!, [])).allow)
        passing.push(`${caller} ${request} at ${JSON.stringify(app.self.app)} as ${app.self.hostHeader}`)
    }
  return passing
}

/** Returns a function that puts the store's present records back. */
async function checkpoint(world: World): Promise<() => Promise<void>> {
  const read = async () =>
    new Map((await world.store.list('')).entries.filter(each => !each.key.startsWith('floor/')).map(each => [each.key, each.value]))
  const saved = await read()
  return async () => {
    const present = await read()
    const changed = [...new Set([...saved.keys(), ...present.keys()])].filter(key => !isDeepStrictEqual(saved.get(key), present.get(key)))
    if (changed.length > 0)
      await world.write(changed.map(key => (saved.has(key) ? { op: 'put', key, value: saved.get(key)! } : { op: 'delete', key })))
  }
}

/**
 * Kills the agent before each write of the operation in turn, and restarts it. Finally lets the operation finish. Returns the number of
 * interruptions. After a restart, an atomic operation must have happened entirely or not at all.
 */
export async function interruptAtEachWrite(world: World, operation: Operation, isAtomic = true): Promise<number> {
  const [reset, before] = [await checkpoint(world), passingCalls(world)]
  const outcomes: { killed: string[]; restarted: string[] }[] = []
  for (let isKilled = true; isKilled;) {
    await reset()
    let writesLeft = Infinity
    const agent = await startAgent(world, () => assert.ok(--writesLeft >= 0, 'killed'))
    writesLeft = outcomes.length
    const error = await operation(agent).then(
      () => undefined,
      thrown => thrown,
    )
    await agent.localAgent.close()
    isKilled = writesLeft < 0
    const killed = passingCalls(world)
    if (isKilled) {
      await runOnHost(world, ({ managed }) => managed.settleAll())
      outcomes.push({ killed, restarted: passingCalls(world) })
    } else if (error) {
      assert.ok(error instanceof MeshError, error)
      assert.deepEqual(killed, before, 'a refused operation changes nothing')
    }
    assert.deepEqual([...world.tables.pendingChanges.values()], [], 'no change stays pending')
    assert.equal(world.tables.checkOf(node, 'service:api:unshared'), undefined, 'no registration stays without an address')
  }
  const after = passingCalls(world)
  for (const [write, { killed, restarted }] of outcomes.entries()) {
    for (const call of [...killed, ...restarted])
      assert.ok(before.includes(call) || after.includes(call), `killed at write ${write}: neither state allows ${call}`)
    if (isAtomic) assert.deepEqual(restarted, isDeepStrictEqual(killed, before) ? before : after, `restarted after write ${write}`)
  }
  return outcomes.length
}
