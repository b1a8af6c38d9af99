// Properties of sameness groups: they allow and route as their written-out form does, and removing a member allows nothing.
import assert from 'node:assert/strict'
import t from 'tap'
import { revocationsForRemoval } from '../../../src/mesh/access/group-removal.ts'
import { entriesIn } from '../../../src/mesh/access/entry-changes.ts'
import { Revocations } from '../../../src/mesh/revocation/revocations.ts'
import { PartnerAccess, routedEntries } from '../../../src/mesh/access/partner-access.ts'
import { EffectiveAccess } from '../../../src/mesh/authorization/effective-access.ts'
import { configEntryKinds, type ConfigEntry } from '../../../src/mesh/config/config-entry.ts'
import { precedenceOf } from '../../../src/mesh/config/intention.ts'
import { compileChain } from '../../../src/mesh/routing/discovery-chain-compiler.ts'
import { isExportedToPartition, isExportedToPeer } from '../../../src/mesh/routing/exported.ts'
import { requestFacts } from '../../../src/mesh/routing/forwarded.ts'
import { asWritten } from '../../../src/mesh/sharing/group-expansion.ts'
import { EntrySet } from '../../../src/mesh/validation/entry-set.ts'
import { isDeep } from '../../support/deep.ts'
import { runSeed, seeded } from '../../support/seeded.ts'

const rounds = isDeep ? 50_000 : 500
const random = seeded(runSeed)
const pick = <T>(...items: T[]) => items[Math.floor(random() * items.length)]!
const some = <T>(items: readonly T[], chance: number) => items.filter(() => random() < chance)

type Origin = { peer?: string; partition?: string }
const origins: Origin[] = [{ peer: 'a' }, { peer: 'b' }, { partition: 'team' }, {}]
const isOrigin = (one: Origin, other: Origin) => one.peer === other.peer && one.partition === other.partition
const services = ['api', 'db']
const paths = ['/v1', '/admin', '/other']
const calls = origins.flatMap(origin =>
  ['web', 'job', 'nobody'].flatMap(name => services.flatMap(service => paths.map(path => ({ ...origin, name, service, path })))),
)
type Call = (typeof calls)[number]

const entry = (fields: any): any => configEntryKinds[fields.kind as 'mesh'].parse(fields)
const http = entry({ kind: 'proxy-defaults', config: { protocol: 'http' } })
const permission = (action: string, pathPrefix: string) => ({ action, http: { pathPrefix } })
const restrictions = [[permission('allow', '/v1')], [permission('deny', '/admin'), permission('allow', '/')]]

function randomGroups() {
  return ['one', 'two'].map(name => {
    const members = some(origins, 0.6).sort(() => random() - 0.5)
    const includeLocal = random() < 0.3
    return entry({
      kind: 'sameness-group',
      name,
      includeLocal,
      members: members.map(each => (each.peer || each.partition ? each : { partition: 'default' })),
    })
  })
}

/** Reads a group as the manual describes it. */
function membersOf(group: any): Origin[] {
  const listed: Origin[] = group.members.map((each: Origin) => (each.partition === 'default' ? {} : each))
  return group.includeLocal ? [{}, ...listed.filter(each => !isOrigin(each, {}))] : listed
}

function randomIntentions(name: string): any {
  const terms = () =>
    pick<object>({ action: 'allow' }, { action: 'deny' }, name === '*' ? { action: 'allow' } : { permissions: pick(...restrictions) })
  const sourcesOf = (places: object[], chance: number) =>
    some(
      places.flatMap(place => ['web', 'job', '*'].map(caller => ({ name: caller, ...place }))),
      chance,
    ).map(each => Object.assign(each, terms()))
  const sources = [...sourcesOf(origins, 0.2), ...sourcesOf([{ samenessGroup: 'one' }, { samenessGroup: 'two' }], 0.35)]
  const made = entry({ kind: 'service-intentions', name, sources, meta: random() < 0.1 ? { 'isthmus-audit': 'true' } : undefined })
  for (const each of made.sources) if (each.action === 'deny' && !each.samenessGroup && random() < 0.5) each.isRevoked = true
  return made
}

const accessOf = (entries: ConfigEntry[], revocations?: Revocations) => {
  const set = new EntrySet([http, ...entries], undefined, revocations)
  return routedEntries(set.get.bind(set), { partition: 'default', datacenter: 'dc1' })
}
const allows = (access: EffectiveAccess, call: Call) => access.of(call, call.service).authorize(requestFacts('GET', call.path, [])).allow

/** Returns the decisions that the manual permits for a call. Each comes from entries without groups. */
function expected(call: Call, groups: any[], intentions: any[], defaultAction: 'allow' | 'deny'): { decisions: boolean[]; rule: string } {
  const matching = intentions
    .filter(each => [call.service, '*'].includes(each.name))
    .flatMap(owner => owner.sources.map((source: any) => ({ owner, source, precedence: precedenceOf(source.name, owner.name) })))
    .filter(({ source }) => [call.name, '*'].includes(source.name))
    .sort((a, b) => b.precedence - a.precedence)
  const named = matching.find(({ source }) => !source.samenessGroup && isOrigin(source, call))
  const isMember = (name: string) => membersOf(groups.find(each => each.name === name)).some(each => isOrigin(each, call))
  const ofGroups = matching.filter(({ source }) => source.samenessGroup && isMember(source.samenessGroup))
  const rivals = ofGroups.filter(each => each.precedence === ofGroups[0].precedence && each.precedence > (named?.precedence ?? 0))
  const writtenOut = (chosen: any) => {
    const { peer, partition } = call
    const entries = chosen ? [{ ...chosen.owner, sources: [{ ...chosen.source, samenessGroup: undefined, peer, partition }] }] : []
    return allows(new EffectiveAccess(accessOf(entries), { defaultAction }), call)
  }
  if (rivals.length === 0) return { decisions: [writtenOut(named)], rule: 'named' }
  if (named?.source.isRevoked) return { decisions: [false], rule: 'revocation' }
  const denies = ({ source }: any) =>
    source.action === 'deny' || source.permissions?.some((each: any) => each.action === 'deny' && each.http.pathPrefix === call.path)
  const deciding = rivals.some(denies) ? rivals.filter(denies) : rivals
  return { decisions: deciding.map(writtenOut), rule: rivals.length > 1 ? 'rivals' : 'group' }
}

t.test(`intentions with groups decide like their written-out form (seed ${runSeed})`, async t => {
  const seen: Record<string, number> = { named: 0, group: 0, rivals: 0, revocation: 0 }
  for (let round = 0; round < rounds; round += 1) {
    const [groups, intentions, defaultAction] = [randomGroups(), [...services, '*'].map(randomIntentions), pick('allow', 'deny' as const)]
    const entries = accessOf([...groups, ...intentions])
    const access = new EffectiveAccess(entries, { defaultAction })
    for (const call of calls) {
      const { decisions, rule } = expected(call, groups, intentions, defaultAction)
      seen[rule]! += 1
      if (!decisions.includes(allows(access, call)))
        return void t.fail(`round ${round}, ${rule}: ${JSON.stringify([call, groups, intentions])}`)
    }
    for (const each of intentions) assert.deepEqual(asWritten({ ...entries.intentions(each.name)! }), each, 'a copy has the written form')
  }
  for (const [rule, count] of Object.entries(seen)) t.ok(count > rounds / 2, `${count} calls were decided by: ${rule}`)
})

t.test(`removing a member allows no call that was refused (seed ${runSeed})`, async t => {
  let [revoked, prevented] = [0, 0]
  for (let round = 0; round < rounds; round += 1) {
    const [[group, other], intentions] = [randomGroups(), [...services, '*'].map(randomIntentions)]
    const routes = some([entry({ kind: 'service-resolver', name: 'api', redirect: { service: 'db' } })], 0.3)
    const next = { ...group, includeLocal: group.includeLocal && random() < 0.5, members: some(group.members, 0.4) }
    const removed = membersOf(group).filter(member => !membersOf(next).some(each => isOrigin(each, member)))
    const before = accessOf([group, other, ...intentions, ...routes])
    const changed = revocationsForRemoval(
      entriesIn(new EntrySet([group, other, ...intentions, ...routes, http]), 'dc1'),
      next,
      Revocations.none,
    )
    revoked += changed.length
    const defaultAction = pick('allow', 'deny' as const)
    const [former, unguarded, present] = [
      before,
      ...[[], changed].map(more => accessOf([next, other, ...intentions, ...routes], new Revocations(more))),
    ].map(entries => {
      const access = new PartnerAccess(entries, { defaultAction })
      return calls.map(call =>
        access
          .of(call, call.service)
          .routes.some(({ rules }) => rules.every(each => each.authorize(requestFacts('GET', call.path, [])).allow)),
      )
    }) as [boolean[], boolean[], boolean[]]
    for (const [at, call] of calls.entries()) {
      if (unguarded[at] && !former[at]) prevented += 1
      const isWrong = removed.some(each => isOrigin(each, call)) ? present[at] && !former[at] : present[at] !== former[at]
      if (isWrong) return void t.fail(`round ${round}: ${JSON.stringify([call, group, next, other, intentions, routes, changed])}`)
    }
  }
  t.ok(revoked > rounds / 10, `${revoked} revocations were stored`)
  t.ok(prevented > rounds / 10, `without them, ${prevented} calls would have opened`)
})

t.test(`exports to groups reach exactly the members (seed ${runSeed})`, async t => {
  for (let round = 0; round < rounds; round += 1) {
    const groups = randomGroups()
    const consumers = () => some<any>([{ samenessGroup: 'one' }, { samenessGroup: 'two' }, ...origins.slice(0, 3)], 0.4)
    const rows = [...services, 'api', '*'].map(name => ({ name, consumers: consumers() })).filter(each => each.consumers.length > 0)
    const written = entry({ kind: 'exported-services', name: 'default', services: rows })
    const { exports } = new EntrySet([...groups, written])
    for (const origin of origins.slice(0, 3))
      for (const service of services) {
        const listed = rows.filter(row => [service, '*'].includes(row.name)).flatMap(row => row.consumers)
        const writtenOut = listed.flatMap(each =>
          each.samenessGroup ? membersOf(groups.find(({ name }) => name === each.samenessGroup)) : each,
        )
        const isExported = origin.peer
          ? isExportedToPeer(exports, service, origin.peer)
          : isExportedToPartition(exports, service, origin.partition!)
        assert.equal(
          isExported,
          writtenOut.some(each => isOrigin(each, origin)),
          JSON.stringify([service, origin, groups, rows]),
        )
      }
    assert.deepEqual(asWritten({ ...exports! }), written, 'a copy has the written form')
  }
  t.pass(`${rounds} rounds`)
})

/** Lists the places to which calls go, in order. */
function orderOf(service: string, entries: ConfigEntry[], localCaller?: object): string[] {
  const compiled = compileChain({ service, datacenter: 'dc1', trustDomain: 'x', localCaller }, new EntrySet(entries))
  assert.ok(compiled.ok, JSON.stringify([compiled, entries]))
  const { nodes, startNode, targets } = compiled.chain
  const { target, failover } = nodes[startNode]!.resolver!
  return [target, ...(failover?.targets ?? [])].map(id => `${targets[id]!.service}@${targets[id]!.peer ?? targets[id]!.partition}`)
}

t.test(`resolvers with groups route like their written-out form (seed ${runSeed})`, async t => {
  const resolver = (fields: object) => entry({ kind: 'service-resolver', name: 'api', ...fields })
  for (let round = 0; round < rounds; round += 1) {
    const [group] = randomGroups()
    const service = pick(undefined, 'db')
    const targets = membersOf(group).map(each => Object.assign({ service: service ?? 'api' }, each))
    if (targets.length === 0) continue
    const [asDefault, writtenOut] = [{ ...group, defaultForFailover: true }, orderOf('api', [resolver({ failover: { '*': { targets } } })])]
    assert.deepEqual(orderOf('api', [group, resolver({ failover: { '*': { samenessGroup: 'one', service } } })]), writtenOut, 'Failover')
    const members = targets.map(each => `${each.service}@${each.peer ?? each.partition ?? 'default'}`)
    assert.deepEqual(orderOf('api', [group, resolver({ redirect: { samenessGroup: 'one', service } })]), members, 'Redirect')
    if (service === undefined) assert.deepEqual(orderOf('api', [asDefault], {}), writtenOut, 'DefaultForFailover')
    assert.deepEqual(orderOf('api', [asDefault]), ['api@default'], "the default does not apply to a partner's call")
    assert.deepEqual(orderOf('api', [asDefault, resolver({})], {}), ['api@default'], 'nor to a service with a resolver')
    const failsOver = some([entry({ kind: 'service-resolver', name: 'db', failover: { '*': { samenessGroup: 'one' } } })], 0.5)
    const redirect = resolver({ redirect: { service: 'db', peer: 'a' } })
    assert.deepEqual(orderOf('api', [asDefault, redirect, ...failsOver], {}), ['db@a'], 'a redirect to a peer inherits no group')
  }
  t.pass(`${rounds} rounds`)
})

t.test('order-by-locality prefers the region of the caller, then the listed regions, then the order of the group', async t => {
  const regions: Record<string, string> = { far: 'ap', listed: 'us', near: 'eu', 'near-too': 'eu' }
  const group = entry({ kind: 'sameness-group', name: 'one', members: ['unknown', ...Object.keys(regions)].map(peer => ({ peer })) })
  const order = (policy: object | undefined, failoverPolicy?: object) => {
    const resolver = entry({ kind: 'service-resolver', name: 'api', failover: { '*': { samenessGroup: 'one', policy } } })
    const entries = Object.assign(new EntrySet([group, resolver, { ...http, failoverPolicy }]), {
      regionOfPeer: (peer: string) => regions[peer],
    })
    const { chain } = compileChain({ service: 'api', datacenter: 'dc1', trustDomain: 'x', localCaller: { region: 'eu' } }, entries) as any
    return chain.nodes[chain.startNode].resolver.failover.targets.map((id: string) => chain.targets[id].peer).join(' ')
  }
  const mode = 'order-by-locality'
  t.equal(order({ mode, regions: ['us'] }), 'near near-too listed unknown far', 'the policy of the failover')
  t.equal(order(undefined, { mode }), 'near near-too unknown far listed', 'the policy of proxy-defaults')
  t.equal(order({ mode: 'sequential' }, { mode }), 'unknown far listed near near-too', 'the failover overrides proxy-defaults')
})
