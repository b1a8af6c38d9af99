// The warnings and reports of sharing that the model test does not reach: texts, spellings, ACLs, limits, and other kinds of entries.
import t, { type Test } from 'tap'
import { calls, modelScene } from './model-scene.ts'
import { changeView } from '../../../../src/agent/state/catalog/entries/change-view.ts'
import { accessDeciding, effectLists, effectsOfChanges, changedPeerings } from '../../../../src/agent/mesh/sharing/effects.ts'
import { unshareServices } from '../../../../src/agent/mesh/sharing/unshare.ts'
import { inheritanceNotes, shareNotes } from '../../../../src/agent/mesh/sharing/share-notes.ts'
import { reviewOpenedAccess } from '../../../../src/agent/mesh/sharing/route-review.ts'
import { callerOf } from '../../../../src/agent/mesh/sharing/share-request.ts'
import { shareRows } from '../../../../src/agent/mesh/sharing/share-rows.ts'
import { type SharingSource, sharingView } from '../../../../src/agent/mesh/sharing/sharing-view.ts'
import { plainText } from '../../../../src/lib/text/advice.ts'
import { comparisonLimits } from '../../../../src/mesh/access/access-changes.ts'
import { share } from '../../../../src/mesh/access/share.ts'
import { type ConfigEntryKind, configEntryKinds } from '../../../../src/mesh/config/config-entry.ts'
import type { ShareTerms } from '../../../../src/mesh/sharing/shares.ts'
import { accessLines } from '../../../../src/wire/sharing/access-report.ts'
import { ProxyStream } from '../../../../src/wire/cluster/server-link.ts'
import { xdsCapabilities } from '../../../../src/wire/snapshots/proxy-capabilities.ts'

async function open(t: Test) {
  const { world, tables, configEntries, decide } = await modelScene()
  t.teardown(() => world.close())
  const source: SharingSource = { tables, datacenter: 'dc1' }
  const revocation = (service: string, caller: string) => ({ services: [service], callers: [callerOf(caller)], isDryRun: false })
  return {
    world,
    source,
    configEntries,
    passes: (text: string) => decide()[calls.findIndex(each => each.text === text)]!.some(each => each.passes),
    row: (service: string, caller: string) =>
      shareRows(sharingView(source), tables).find(each => each.Service === service && each.Caller === caller),
    unshare: (service: string, caller: string, writer = configEntries) =>
      unshareServices(revocation(service, caller), { tables, configEntries: writer }, each => each),
    /** Resolves with the warnings. */
    share: async (service: string, caller: string, terms: ShareTerms = {}) => {
      const shared = { services: [service], callers: [callerOf(caller)], members: [] }
      const inherited = inheritanceNotes(shared, terms, changeView(tables))
      await configEntries.items.changeShares(each => share(each, shared.services, shared.callers, terms))
      return [...inherited, ...shareNotes(shared, sharingView(source), tables).map(plainText)].join('\n')
    },
    /** Replaces the whole entry, and resolves with the lines of the report. */
    write: async (kind: ConfigEntryKind, name: string, fields: object) => {
      const before = tables.configEntry(kind, name).value
      await configEntries.write(configEntryKinds[kind].parse({ kind, name, ...fields }), undefined, { isComplete: true })
      const changes = accessDeciding([{ kind, partition: undefined, before, after: tables.configEntry(kind, name).value }])
      const lists = effectLists(await effectsOfChanges(changes, source))
      return accessLines({ IsEnforced: true, Confirmed: 0, Unconfirmed: [], Open: [], Omitted: 0, ...lists }).join('\n')
    },
  }
}

const later = '2999-01-01T00:00:00Z'
const quota = { limits: { requestsPerSecond: 5 } }
const audited = { meta: { 'isthmus-audit': 'true' }, sources: [{ name: 'web', peer: 'east', action: 'deny' }] }
const toStock = (http: object) => ({ routes: [{ match: { http }, destination: { service: 'stock' } }] })

t.test("a first quota inherits and prints the wildcard's terms, and a first plain share does not", async t => {
  const { share, row } = await open(t)
  await share('api', '*@east', { methods: ['GET'], expiresAt: later })
  t.match(await share('api', 'web@east', quota), `inherits its other terms from *@east => api (GET; until ${later})`, 'the warning')
  t.has(row('api', 'web'), { Access: 'GET', ExpiresAt: later, RequestsPerSecond: 5 }, 'the inherited terms')
  t.match(await share('api', 'other@east'), 'other@east may send all requests', 'the plain share warns')
  t.has(row('api', 'other'), { Access: 'all', ExpiresAt: '' }, 'the plain share')
})

t.test('a wildcard that overrides a share of all services names the caller, in either order', async t => {
  const { share } = await open(t)
  await share('*', 'web@east')
  t.notMatch(await share('stock', '*@east'), 'overrides', 'equal terms need no warning')
  t.match(await share('api', '*@east', { expiresAt: later }), 'denies web@east there once it has expired', 'the wildcard is new')
  t.match(await share('*', 'other@east'), 'denies other@east there once it has expired', 'the other share is new')
})

t.test('another spelling of a caller does not replace its intention by accident', async t => {
  const { share, row } = await open(t)
  await share('api', 'web@east')
  await t.rejects(share('api', 'Web@east', quota), /write web@east, or add --replace/)
  await share('api', 'Web@east', { replace: true })
  t.equal(row('api', 'Web')?.State, 'active', 'replace changes the spelling')
})

t.test('a revocation holds in audit mode, also after a client has written the entry back', async t => {
  const { share, unshare, write, passes, row } = await open(t)
  await share('*', '*@east')
  await write('service-intentions', 'api', audited)
  t.has(row('api', 'web'), { State: 'audited', Access: 'all' }, 'a denial is listed as open')
  t.strictSame((await unshare('api', 'web@east')).unmatched, [], 'marking the denial counts as a revocation')
  await write('service-intentions', 'api', audited)
  t.equal(passes('web@east api GET /v1/x'), false, 'the caller is refused')
})

t.test('a route on a header is compared within the shared paths', async t => {
  const { share, write } = await open(t)
  await share('api', 'web@east', { paths: ['/v1'] })
  t.equal(await write('service-router', 'api', toStock({ pathPrefix: '/admin' })), '', 'a route outside these paths has no effect')
  const report = await write('service-router', 'api', toStock({ header: [{ name: 'x-canary', exact: 'on' }] }))
  t.match(report, /Now refused: web@east .* such as GET \/v1 with x-canary: on/, 'the lost call')
})

t.test('a rewriting route advises the rewritten paths, and warns until its target has them', async t => {
  const { share, write, row } = await open(t)
  await share('api', 'web@east', { paths: ['/v1'], expiresAt: later })
  const routes = [{ match: { http: { pathPrefix: '/v1/' } }, destination: { service: 'stock', prefixRewrite: '/v2/' } }]
  t.match(await write('service-router', 'api', { routes }), /isthmus share stock --with web@east --path \/v2\/ --for \d+h$/, 'the advice')
  await share('stock', 'web@east', { paths: ['/v1'] })
  t.match(row('api', 'web')!.Notes, [/such as GET \/v1\/ are refused by the terms of stock/], 'the former paths do not help')
  await share('stock', 'web@east', { paths: ['/v2/'] })
  t.strictSame([row('api', 'web')!.Access, row('api', 'web')!.Notes], ['/v1, /v1/*', undefined], 'the advised ones do')
})

t.test('protocols, guest settings and links of terminating gateways have effects, too', async t => {
  const { share, write } = await open(t)
  for (const service of ['api', 'stock']) await share(service, 'billing@acme')
  await share('outside', 'web@east')
  t.match(await write('service-defaults', 'api', { protocol: 'tcp' }), 'billing@acme has lost its share of api', 'a guest needs HTTP')
  t.match(await write('mesh', 'mesh', {}), 'billing@acme has lost its share of stock', 'and a domain')
  t.equal(await write('terminating-gateway', 'exit', { services: [{ name: 'outside' }] }), 'Now allowed: web@east may call outside (all).')
})

t.test('a new peering gains the shares of its name, and a deleted one loses them', async t => {
  const { share, source } = await open(t)
  await share('api', 'web@east')
  const effectsOf = (before?: object, after?: object) =>
    effectsOfChanges([], source, changedPeerings([{ kind: 'peering', partition: undefined, before, after }]))
  t.match(await effectsOf(undefined, { name: 'east' }), { gained: [{ name: 'api' }], lost: { length: 0 } }, 'created')
  t.match(await effectsOf({ name: 'east' }, undefined), { lost: [{ name: 'api' }], gained: { length: 0 } }, 'deleted')
})

t.test('a report says when it is incomplete', async t => {
  const { share, write, source, row } = await open(t)
  await share('api', 'web@east')
  t.match(await write('service-router', 'api', toStock({ pathRegex: '/a+b' })), /incomplete: .*regular expression/, 'a regex')
  source.mayRead = name => name !== 'stock'
  const hidden = await write('service-router', 'api', toStock({ pathPrefix: '/v2' }))
  t.match(hidden, /incomplete: .*this token cannot read/, 'hidden intentions')
  t.notMatch(hidden + JSON.stringify(row('api', 'web')), 'stock', 'neither the report nor the list names the hidden service')
  t.intercept(comparisonLimits, 'steps', { value: 1 })
  t.match(await write('service-router', 'api', { routes: [] }), /incomplete: there are too many/, 'the limit')
})

const streamOf = (proxyId: string, isEnvoy: boolean, capabilities: Iterable<string>) =>
  ({ node: 'n1', proxyId, isEnvoy, capabilities: [...capabilities] }) as ProxyStream

t.test('a write is refused only if it opens a route on which a proxy cannot enforce a term of the share', async t => {
  const { share, unshare, write, source, configEntries } = await open(t)
  let streams = [streamOf('stock-sidecar-proxy', true, xdsCapabilities)]
  configEntries.reviewAccess = written => reviewOpenedAccess(written, { ...source, isTemporary: true }, async () => streams)
  const [route, lost] = [toStock({ pathPrefix: '/' }), /nothing was changed; otherwise the quota for web@east at api is not enforced/]
  await share('api', 'web@east', quota)
  await share('stock', 'web@east')
  await t.rejects(write('service-router', 'api', route), lost, 'the route to an Envoy')
  await share('stock', 'web@east', quota)
  await t.resolves(write('service-router', 'api', route), 'the same route after the advised step')
  await t.rejects(share('stock', 'web@east', { replace: true }), lost, 'a looser target')
  await t.resolves(share('api', 'web@east', { limits: { requestsPerSecond: 0.001 } }), 'a lower quota of the called name')
  await t.resolves(share('stock', 'web@east', { paths: ['/v1'] }), 'a stricter target')
  await t.resolves(unshare('stock', 'web@east'), 'a revocation')
  await t.rejects(share('stock', 'web@east', { replace: true }), lost, 'the share that opens the stored route')
  streams = [streamOf('gateway', true, xdsCapabilities)]
  await t.resolves(share('stock', 'web@east', { replace: true }), 'an Envoy gateway, which leaves the quota to the target')
})

t.test('terms that cannot be enforced across a stored route are reported', async t => {
  const { share, write, source, row } = await open(t)
  await share('api', 'web@east', { paths: ['/v1'], ...quota })
  await share('stock', '*@east')
  source.proxies = [streamOf('stock-sidecar-proxy', true, xdsCapabilities)]
  const report = await write('service-router', 'api', toStock({ pathPrefix: '/' }))
  for (const [where, text] of Object.entries({ write: report, list: row('api', 'web')!.Notes!.join() })) {
    t.match(text, 'the quota for web@east at api is not enforced on calls that go to stock', `the ${where} names the quota`)
    t.match(text, 'because a sidecar there is an Envoy', `the ${where} names the proxy`)
  }
})
