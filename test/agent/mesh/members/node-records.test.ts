/** What a node runs, in the catalog: only differences are written, and the last set counts in whatever order sets arrive. */
import t, { type Test } from 'tap'
import type { Resolver } from '../../../../src/agent/identity/acl/resolver.ts'
import type { JoinedNode } from '../../../../src/agent/mesh/members/joined-node.ts'
import { putMember } from '../../../../src/agent/mesh/members/members.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import type { Permission } from '../../../../src/mesh/acl/permission.ts'
import { compileRules } from '../../../../src/mesh/acl/compile-rules.ts'
import { parseRules, type PolicyRules } from '../../../../src/mesh/acl/rules.ts'
import type { AclMode } from '../../../../src/mesh/acl/settings.ts'
import type { NodeSet } from '../../../../src/wire/cluster/node-link.ts'
import { memberScene, nodeSet, type MemberScene, type Runs } from '../../../support/scenes/member-scene.ts'
import { runSeed as seed, seeded } from '../../../support/seeded.ts'

async function scene(t: Test, options?: Parameters<typeof memberScene>[0]): Promise<MemberScene> {
  const made = await memberScene(options)
  t.teardown(() => made.close())
  return made
}

/** The catalog's records of a node as short texts. */
function shown({ tables }: MemberScene, name: string): string[] {
  const { node, services = [] } = tables.nodeServices(name).value ?? {}
  return [
    ...(node ? [`${node.node} ${node.address}`] : []),
    ...services.map(({ id, service, port = 0, tags }) => `${id} = ${service}:${port} [${tags.join()}]`),
    ...tables
      .checksOfNode(name)
      .value.map(({ checkId, serviceName, serviceTags, status }) => `${checkId} ${status} ${serviceName}[${serviceTags.join()}]`),
  ]
}

/** What the catalog should have of a set that was taken whole. */
function expected({ node, services, checks }: NodeSet): string[] {
  const byId = new Map(services.map(({ service }) => [service.id, service]))
  const rows = checks.map(({ checkId, serviceId, status }): [string, string] => {
    const { service = '', tags = [] } = byId.get(serviceId) ?? {}
    return [checkId, `${checkId} ${status} ${service}[${tags.join()}]`]
  })
  return [
    `${node.node} ${node.address}`,
    ...services.map(({ service: { id, service, port, tags } }) => `${id} = ${service}:${port} [${tags.join()}]`),
    ...[...rows, ['serfHealth', 'serfHealth passing []'] as const].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, row]) => row),
  ]
}

const web: Runs = {
  services: [{ service: 'web', port: 80, tags: ['v1'] }],
  checks: [
    { checkId: 'web-up', serviceId: 'web' },
    { checkId: 'disk', status: 'warning' },
  ],
}

const refusal = async (work: Promise<unknown>) =>
  work.then(
    () => 'taken',
    (error: MeshError) => `${error.code}: ${error.message}`,
  )

t.test('a first set is one transaction, and a changed check another with the check and the position only', async t => {
  const made = await scene(t)
  const from = await made.admit('App-1')
  const before = made.store.revision
  t.strictSame(await made.records.apply(nodeSet('App-1', [1, 1], web), from), { refused: {}, denied: [], index: before + 1 })
  t.strictSame(shown(made, 'app-1'), [
    'App-1 10.0.0.1',
    'web = web:80 [v1]',
    'disk warning []',
    'serfHealth passing []',
    'web-up passing web[v1]',
  ])
  t.match(made.members.get(from.id), { name: 'App-1', address: '10.0.0.1', epoch: 1, sequence: 1, state: 'alive' })

  const keys: string[] = []
  const watch = made.store.watch('', made.store.revision, {
    onBatch: ({ events }) => keys.push(...events.map(({ key }) => key)),
    onCompacted() {},
  })
  t.teardown(() => watch.close())
  const sick = { ...web, checks: [{ checkId: 'web-up', serviceId: 'web', status: 'critical' }, web.checks![1]!] }
  await made.records.apply(nodeSet('App-1', [1, 2], sick), from)
  t.strictSame(keys, ['check/app-1/web-up', `member/${from.id}`])
  t.ok(shown(made, 'app-1').includes('web-up critical web[v1]'))
})

t.test('an unchanged set writes nothing, not after a restart of the server either', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  await made.records.apply(nodeSet('app-1', [1, 1], web), from)
  const { revision } = made.store
  for (const sequence of [1, 2, 3]) await made.records.apply(nodeSet('app-1', [1, sequence], web), from)
  await made.restart()
  await made.records.apply(nodeSet('app-1', [1, 2], web), from)
  t.equal(made.store.revision, revision)
})

t.test('a set that is older than the last one is refused, an unchanged last one included', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  await made.records.apply(nodeSet('app-1', [2, 5], web), from)
  await made.records.apply(nodeSet('app-1', [2, 7], web), from)
  await made.restart()
  const older = 'is older than the one that the server has (2/7); send the current one'
  t.equal(await refusal(made.records.apply(nodeSet('app-1', [2, 6]), from)), `conflict: this set of the node (2/6) ${older}`)
  t.equal(await refusal(made.records.apply(nodeSet('app-1', [1, 9]), from)), `conflict: this set of the node (1/9) ${older}`)
  t.ok(shown(made, 'app-1').includes('web = web:80 [v1]'))
  await made.records.apply(nodeSet('app-1', [3, 1]), from)
  t.strictSame(shown(made, 'app-1'), ['app-1 10.0.0.1', 'serfHealth passing []'])
})

t.test('a node under a new name or address leaves no ghost', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  await made.records.apply(nodeSet('app-1', [1, 1], web), from)
  const moved = nodeSet('app-2', [2, 1], web)
  await made.records.apply({ ...moved, node: { ...moved.node, address: '10.0.0.2' } }, from)
  t.strictSame(shown(made, 'app-1'), [])
  t.strictSame(shown(made, 'app-2').slice(0, 2), ['app-2 10.0.0.2', 'web = web:80 [v1]'])
  t.strictSame(made.members.named('app-1'), [], 'no member has the old name')
  t.equal(made.members.get(from.id)?.name, 'app-2', 'the member has the new name')
  // Registered by another program, with the id of this node.
  await made.catalog.register({ node: 'old', id: from.id, address: '10.0.0.9' })
  await made.records.apply(nodeSet('app-3', [2, 2], web), from)
  t.strictSame(
    made.tables.nodes().value.map(each => each.node),
    ['app-3'],
  )
})

t.test('the name of a living node is refused to others; that of a lost one is free, and its services go', async t => {
  const made = await scene(t)
  const [first, second] = [await made.admit('app'), await made.admit('app')]
  await made.records.apply(nodeSet('app', [1, 1], web), first)
  const set = nodeSet('APP', [1, 1], { services: [{ service: 'db' }] })
  t.equal(
    await refusal(made.records.apply(set, second)),
    `conflict: Node name APP is reserved by node ${first.id} with name app (10.0.0.1); set another node_name, or stop that node`,
  )
  await made.records.setState(first.id, 'failed')
  await made.records.apply(set, second)
  t.strictSame(shown(made, 'app'), ['APP 10.0.0.1', 'db = db:0 []', 'serfHealth passing []'])
  for (const work of [
    () => made.records.setState(first.id, 'alive'),
    () => made.records.leave(first.id),
    () => made.records.forget(first.id),
  ]) {
    await work()
    t.strictSame(shown(made, 'app'), ['APP 10.0.0.1', 'db = db:0 []', 'serfHealth passing []'], 'the former holder does not touch it')
  }
})

t.test('a node that was admitted under one name cannot take another', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  const member = made.members.get(from.id)!
  await made.tables.reached((await made.store.txn({ ops: putMember({ ...member, onlyName: 'app-1' }, member) })).revision)
  await made.records.apply(nodeSet('APP-1', [1, 1]), from)
  t.equal(
    await refusal(made.records.apply(nodeSet('db-1', [1, 2]), from)),
    `conflict: this node was admitted as app-1 only; to call it db-1, run "isthmus force-leave --prune ${from.id}" and have it join again`,
  )
  t.strictSame(shown(made, 'app-1'), ['APP-1 10.0.0.1', 'serfHealth passing []'])
})

t.test('what other programs register on a node is removed, and what they change is mended; EnableTagOverride keeps their tags', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  const runs: Runs = { ...web, services: [...web.services!, { service: 'api', enableTagOverride: true, tags: ['own'] }] }
  await made.records.apply(nodeSet('app-1', [1, 1], runs), from)
  const before = shown(made, 'app-1')
  const on = { node: 'app-1', skipNodeUpdate: true }
  await made.catalog.register({ ...on, service: { service: 'foreign', port: 1 }, check: { checkId: 'foreign', serviceId: 'foreign' } })
  await made.catalog.register({ ...on, service: { id: 'web', service: 'web', port: 81 }, check: { checkId: 'extra' } })
  await made.catalog.register({ ...on, service: { service: 'api', enableTagOverride: true, tags: ['theirs'] } })
  await made.records.apply(nodeSet('app-1', [1, 2], runs), from)
  t.strictSame(
    shown(made, 'app-1'),
    before.map(each => each.replace('[own]', '[theirs]')),
  )
  const { revision } = made.store
  await made.records.apply(nodeSet('app-1', [1, 3], runs), from)
  t.equal(made.store.revision, revision)
})

t.test('a node whose id was erased gets it back', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  await made.records.apply(nodeSet('app-1', [1, 1], web), from)
  const before = shown(made, 'app-1')
  await made.catalog.register({ node: 'app-1', address: '10.9.9.9', service: { service: 'foreign' } })
  await made.records.apply(nodeSet('app-1', [1, 2], web), from)
  t.strictSame(made.tables.node('app-1').value?.id, from.id, 'the node has its ID again')
  t.strictSame(shown(made, 'app-1'), before, 'its records are as before')
})

t.test('a check may move from a service that goes to another one', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  await made.records.apply(nodeSet('app-1', [1, 1], { services: [{ service: 'a' }], checks: [{ checkId: 'up', serviceId: 'a' }] }), from)
  await made.records.apply(nodeSet('app-1', [1, 2], { services: [{ service: 'b' }], checks: [{ checkId: 'up', serviceId: 'b' }] }), from)
  t.strictSame(shown(made, 'app-1').slice(1), ['b = b:0 []', 'serfHealth passing []', 'up passing b[]'])
})

t.test('two new sidecars of one service get the same virtual address', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  const proxy = (id: string, port: number) => ({
    id,
    service: 'web-sidecar-proxy',
    kind: 'connect-proxy',
    port,
    proxy: { destinationServiceName: 'web', mode: '', meshGateway: {}, expose: {} },
  })
  await made.records.apply(nodeSet('app-1', [1, 1], { services: [proxy('a', 1), proxy('b', 2)] }), from)
  const address = made.tables.virtualIp('web').value
  t.strictSame(
    made.tables.connectInstances('web').value.map(({ service }) => service.taggedAddresses?.['consul-virtual']?.address),
    [address, address],
  )
  t.equal((await made.store.list('virtual-address/')).entries.length, 1)
})

function mayWrite(service: string): PolicyRules {
  const parsed = parseRules(`service "${service}" { policy = "write" }`)
  if (!parsed.ok) throw new Error(parsed.problem)
  return parsed.rules
}

/** Tokens are named after the service that they may write. */
function rules(mode: AclMode, noted: string[]): Resolver {
  return {
    mode,
    deniesByDefault: true,
    resolve: secret =>
      secret === 'unknown'
        ? new MeshError('permission-denied', 'ACL not found')
        : {
            authorizer: compileRules(secret, [mayWrite(secret)], 'deny'),
            accessorId: `of-${secret}`,
            topics: [],
          },
    noteDenied: ({ accessorId }, permissions: readonly Permission[], isDenied) =>
      void noted.push(`${accessorId} ${permissions.map(each => each.name).join()} ${isDenied}`),
  }
}

t.test('services need the permission of their tokens; what is refused is named, and the rest is written', async t => {
  const noted: string[] = []
  const made = await scene(t, { resolver: rules('enforce', noted) })
  const from = await made.admit('app-1')
  const services = [
    { service: 'web', token: 'web' },
    { service: 'db', token: 'web' },
    { service: 'api', token: 'unknown' },
    { id: 'consul', service: 'other', token: 'other' },
    { id: 'bad', service: 'bad', port: 70_000, token: 'bad' },
  ]
  const checks = [{ checkId: 'db-up', serviceId: 'db' }, { checkId: 'lost', serviceId: 'nowhere' }, { checkId: 'disk' }]
  const { refused, denied } = await made.records.apply(nodeSet('app-1', [1, 1], { services, checks }), from)
  t.match(refused, {
    db: /^Permission denied: token with AccessorID 'of-web' lacks permission 'service:write' on "db"/,
    api: 'ACL not found',
    consul: 'the id "consul" is reserved for servers; give the service another one',
    bad: /Port must be a port, 1 to 65535, and is 70000/,
    'db-up': 'its service "db" is not registered',
    lost: 'its service "nowhere" is not registered',
  })
  t.equal(Object.keys(refused).length, 6)
  t.strictSame(denied, ['db', 'api'], 'the services that lack a permission are listed')
  t.strictSame(
    noted,
    ['of-web db true', ' api true'].map(each => each.replace(' api', ' ')),
  )
  t.strictSame(shown(made, 'app-1').slice(1), ['web = web:0 []', 'disk passing []', 'serfHealth passing []'])
})

t.test('a service whose token was revoked keeps its definition, and its health stays up to date', async t => {
  const made = await scene(t, { resolver: rules('enforce', []) })
  const from = await made.admit('app-1')
  const runs = (token: string, port: number, status: string): Runs => ({
    services: [{ service: 'web', token, port }],
    checks: [{ checkId: 'up', serviceId: 'web', status }],
  })
  await made.records.apply(nodeSet('app-1', [1, 1], runs('web', 80, 'passing')), from)
  t.strictSame((await made.records.apply(nodeSet('app-1', [1, 2], runs('unknown', 80, 'critical')), from)).refused, {})
  t.strictSame((await made.records.apply(nodeSet('app-1', [1, 3], runs('unknown', 81, 'warning')), from)).refused, { web: 'ACL not found' })
  t.strictSame(shown(made, 'app-1').slice(1), ['web = web:80 []', 'serfHealth passing []', 'up warning web[]'])
  // The same id for another service is a new registration, and the former one has ended.
  const other = nodeSet('app-1', [1, 4], { services: [{ id: 'web', service: 'db', token: 'unknown' }] })
  t.strictSame((await made.records.apply(other, from)).refused, { web: 'ACL not found' })
  t.strictSame(shown(made, 'app-1').slice(1), ['serfHealth passing []'])
})

t.test('a node that takes the name of a lost one does not inherit its permissions', async t => {
  const made = await scene(t, { resolver: rules('enforce', []) })
  const [first, second] = [await made.admit('app'), await made.admit('app')]
  await made.records.apply(nodeSet('app', [1, 1], { services: [{ service: 'web', token: 'web' }] }), first)
  await made.records.setState(first.id, 'failed')
  const { refused } = await made.records.apply(nodeSet('app', [1, 1], { services: [{ service: 'web', token: 'db' }] }), second)
  t.match(refused, { web: /^Permission denied/ })
  t.strictSame(shown(made, 'app').slice(1), ['serfHealth passing []'])
})

t.test('in the mode report a missing permission is noted, and the service is written', async t => {
  const noted: string[] = []
  const made = await scene(t, { resolver: rules('report', noted) })
  const from = await made.admit('app-1')
  const { refused } = await made.records.apply(nodeSet('app-1', [1, 1], { services: [{ service: 'db', token: 'web' }] }), from)
  t.strictSame(refused, {}, 'nothing is refused')
  t.strictSame(noted, ['of-web db false'], 'the missing permission is noted')
  t.equal(shown(made, 'app-1')[1], 'db = db:0 []', 'the service is registered')
})

t.test('a node that left is taken back when it connects, and not by a late set', async t => {
  const made = await scene(t)
  const from = await made.admit('app-1')
  await made.records.apply(nodeSet('app-1', [1, 1], web), from)
  await made.records.leave(from.id)
  t.strictSame(shown(made, 'app-1'), [], "the node's records are removed")
  t.equal(made.members.get(from.id)?.state, 'left', 'the member has left')
  t.match(await refusal(made.records.apply(nodeSet('app-1', [1, 2], web), from)), /^conflict: this node has left/)
  await made.records.setState(from.id, 'failed')
  t.equal(made.members.get(from.id)?.state, 'left')
  await made.records.setState(from.id, 'alive')
  await made.records.apply(nodeSet('app-1', [1, 2], web), from)
  t.ok(shown(made, 'app-1').includes('web = web:80 [v1]'))
  await made.records.forget(from.id)
  t.strictSame(shown(made, 'app-1'), [], 'a forgotten node has no records')
  t.equal(made.members.get(from.id), undefined, 'it is no longer a member')
  t.match(await refusal(made.records.apply(nodeSet('app-1', [1, 3], web), from)), /^permission-denied: this node was removed/)
})

t.test('a node with hundreds of services and checks is written in parts, and removed again', async t => {
  const made = await scene(t)
  const from = await made.admit('big')
  const services = Array.from({ length: 600 }, (_, i) => ({ service: `s${i}`, port: i + 1 }))
  const checks = Array.from({ length: 900 }, (_, i) => ({ checkId: `c${i}`, serviceId: i < 700 ? 's0' : `s${i - 500}` }))
  const before = made.store.revision
  t.strictSame((await made.records.apply(nodeSet('big', [1, 1], { services, checks }), from)).refused, {})
  t.ok(made.store.revision - before <= 15, `${made.store.revision - before} transactions`)
  t.equal(shown(made, 'big').length, 1502)
  await made.records.apply(nodeSet('big', [1, 2], { services: services.slice(1, 3) }), from)
  t.strictSame(shown(made, 'big').slice(1), ['s1 = s1:2 []', 's2 = s2:3 []', 'serfHealth passing []'])
})

const rounds = process.env['ISTHMUS_DEEP'] ? 300 : 12

t.test(`whatever is lost, repeated, reordered or restarted, the catalog ends equal to the last set (seed ${seed})`, async t => {
  const random = seeded(seed)
  const pick = <T>(from: readonly T[]) => from[Math.floor(random() * from.length)]!
  const someRuns = (): Runs => {
    const services = ['a', 'b', 'c', 'd']
      .filter(() => random() < 0.6)
      .map(id => ({ id, service: pick(['web', 'db']), port: pick([1, 2]), tags: [pick(['x', 'y'])] }))
    const ids = ['', ...services.map(({ id }) => id)]
    const checks = ['1', '2', '3', 'a']
      .filter(() => random() < 0.6)
      .map(checkId => ({ checkId, serviceId: pick(ids), status: pick(['passing', 'critical']) }))
    return { services, checks }
  }
  const made = await scene(t)
  for (let round = 0; round < rounds; round += 1) {
    const nodes: { from: JoinedNode; sets: NodeSet[]; late: NodeSet[] }[] = []
    for (let i = 0; i < 2; i += 1) {
      const names = [`n${round}-${i}`, `N${round}-${i}`, `m${round}-${i}`]
      let at: [number, number] = [1, 0]
      const sets = Array.from({ length: 8 }, () => {
        at = random() < 0.2 ? [at[0] + 1, 1] : [at[0], at[1] + 1]
        return nodeSet(pick(names), at, someRuns())
      })
      nodes.push({ from: await made.admit(names[0]!), sets, late: [...sets, pick(sets), pick(sets)] })
    }
    while (nodes.some(({ late }) => late.length > 0)) {
      const { from, late } = pick(nodes)
      const [set] = late.splice(Math.floor(random() * Math.min(late.length, 3)), 1)
      if (random() < 0.02) await made.restart()
      if (random() < 0.1) await made.records.setState(from.id, pick(['alive', 'failed']))
      const isLast = late.length === 0
      // Only the last set has to arrive; others may be lost.
      const last = nodes.find(each => each.from === from)!.sets.at(-1)!
      if (set && (random() < 0.8 || set === last))
        await made.records.apply(set, from).catch((error: MeshError) => t.equal(error.code, 'conflict'))
      if (isLast) await made.records.setState(from.id, 'alive')
    }
    for (const { from, sets } of nodes) {
      const last = sets.at(-1)!
      t.strictSame(shown(made, last.node.node), expected(last), `round ${round}`)
      t.equal(made.tables.nodes().value.filter(({ id }) => id === from.id).length, 1, 'under one name')
      await made.records.forget(from.id)
    }
    if (!t.passing) break
  }
  t.strictSame(made.tables.nodes().value, [])
})

t.test(`no set of a node changes what belongs to others (seed ${seed})`, async t => {
  const random = seeded(seed)
  const pick = <T>(from: readonly T[]) => from[Math.floor(random() * from.length)]!
  const made = await scene(t)
  const victim = await made.admit('victim')
  const attacker = await made.admit('a')
  await made.records.apply(nodeSet('victim', [1, 1], web), victim)
  await made.catalog.register({ node: 'external', address: '10.0.0.9', service: { service: 'web' } })
  const names = [
    'a',
    'A',
    'b',
    'victim',
    'VICTIM',
    'external',
    'victim/web',
    '../victim',
    'victim%2Fweb',
    '%',
    '',
    ' ',
    '\0',
    '__proto__',
    '\ud800',
    'x'.repeat(3000),
  ]
  const ids = ['web', 'web-up', 'serfHealth', 'consul', '/', '..', ...names]
  /** The entries that are not of the attacker's node; its names are those that lead to no other node. */
  const others = async () =>
    (await made.store.list('')).entries
      .filter(
        ({ key }) =>
          /^(?:node|service|check)\/(?:victim|external)(?:\/|$)/.test(key) || key === `member/${victim.id}` || key.startsWith('ca'),
      )
      .map(({ key, modRevision }) => `${key} ${modRevision}`)
  const before = await others()
  t.equal(before.length, 8)
  let taken = 0
  for (let sequence = 1; sequence <= (process.env['ISTHMUS_DEEP'] ? 5000 : 200); sequence += 1) {
    const many = <T>(make: () => T) => Array.from({ length: Math.floor(random() * 4) }, make)
    const set = nodeSet(pick(names), [1, sequence], {
      services: many(() => ({
        id: pick(ids),
        service: pick(ids),
        tags: [pick(names)],
        enableTagOverride: random() < 0.5,
        peerName: pick(['', 'west']),
      })),
      checks: many(() => ({
        checkId: pick(ids),
        serviceId: pick(ids),
        serviceName: 'web',
        node: pick(names),
        status: pick(['passing', 'odd']),
      })),
    })
    set.node.id = pick([victim.id, '', 'x'])
    try {
      await made.records.apply(set, attacker)
      taken += 1
    } catch (error) {
      if (!(error instanceof MeshError)) throw error
    }
    const own = made.tables.nodes().value.filter(({ id }) => id === attacker.id)
    if (own.length > 1) t.fail(`the node has several names: ${JSON.stringify(own.map(({ node }) => node))}`)
  }
  t.strictSame(await others(), before)
  t.ok(taken > 0)
})
