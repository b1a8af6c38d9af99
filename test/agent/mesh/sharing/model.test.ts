// Seeded sequences of shares, wildcards, quotas, expiries, audit mode, sameness groups, routes, imports, apps, ports and restores, for a peer and a guest.
// After each step, the lists, the peer's terms and the reports must agree with the proxies, and a restricting step must have opened nothing.
// ISTHMUS_STEPS and ISTHMUS_SEED choose another run.
import assert from 'node:assert/strict'
import t from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { accessRules } from '../../../../src/agent/operations/access/rules.ts'
import { accessDeciding, effectsOfChanges, effectsOfRestore, type Effects } from '../../../../src/agent/mesh/sharing/effects.ts'
import { asEnforced } from '../../../../src/agent/mesh/sharing/enforced-changes.ts'
import { entrySetOf } from '../../../../src/agent/state/catalog/entries/changed-tables.ts'
import { storedImports } from '../../../../src/agent/state/catalog/tables/stored-imports.ts'
import { shareCall } from '../../../../src/mesh/access/revoked-shares.ts'
import { importRows } from '../../../../src/agent/mesh/sharing/import-rows.ts'
import { stillPassing, unshareServices } from '../../../../src/agent/mesh/sharing/unshare.ts'
import { callerOf } from '../../../../src/agent/mesh/sharing/share-request.ts'
import { shareRows } from '../../../../src/agent/mesh/sharing/share-rows.ts'
import { sharingView } from '../../../../src/agent/mesh/sharing/sharing-view.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { OfferedTerms } from '../../../../src/mesh/access/offered-terms.ts'
import { accessOf } from '../../../../src/mesh/access/open-access.ts'
import { share } from '../../../../src/mesh/access/share.ts'
import { expire } from '../../../../src/mesh/access/unshare.ts'
import { managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { importsOfCaller, mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { configEntryKinds, type ConfigEntry } from '../../../../src/mesh/config/config-entry.ts'
import { Peering } from '../../../../src/mesh/peering/peering.ts'
import { asWritten } from '../../../../src/mesh/sharing/group-expansion.ts'
import { permissionsOf } from '../../../../src/mesh/sharing/shares.ts'
import { rememberTerms, Terms } from '../../../../src/mesh/sharing/terms.ts'
import { configEntryName } from '../../../../src/mesh/validation/config-entry-check.ts'
import { isDeep } from '../../../support/deep.ts'
import { runSeed, seeded } from '../../../support/seeded.ts'
import { interruptAtEachWrite, operations, runOnHost } from './model-host.ts'
import { callers, calls, modelScene, requests, services, type Call, type Decisions } from './model-scene.ts'

const steps = Number(process.env['ISTHMUS_STEPS'] ?? (isDeep ? 20_000 : 250))
t.setTimeout(600_000 + 50 * steps)
const random = seeded(runSeed)
const pick = <T>(...items: T[]) => items[Math.floor(random() * items.length)]!
const { world, tables, configEntries, decide } = await modelScene()
const source = { tables, datacenter: 'dc1' }
const realNow = Date.now
let nowMs = Date.parse('2040-01-01T00:00:00Z')

const entries = () => tables.configEntries().value.map(asWritten)
const keyOf = (entry: ConfigEntry) => keys.configEntry(entry.kind, configEntryName(entry))
const write = (entry: any) => configEntries.write(configEntryKinds[entry.kind as 'mesh'].parse(entry), undefined, { isComplete: false })
const inHours = (hours: number) => new Date(nowMs + hours * 3_600_000).toISOString().replace('.000', '')
const partOf = (decisions: Decisions) => decisions.reduce((sum, each) => sum + (each.passes ? each.weight : 0), 0)
const covers = (service: string, { name, peer }: { name: string; peer?: string | undefined }, call: Call) =>
  [call.service, '*'].includes(service) && peer === call.peer && [call.name, '*', ''].includes(name)

const initial = entries()
let backup = initial
async function restore(saved: ConfigEntry[]) {
  for (const each of entries()) if (!saved.some(kept => keyOf(kept) === keyOf(each))) await world.delete(keyOf(each))
  for (const each of saved) await world.put(keyOf(each), each)
}

const interruptions = { apps: 0, ports: 0 }

interface Step {
  service: string
  caller: { name: string; peer: string }
  /** Records a choice for the failure message. */
  note: <T>(choice: T) => T
}

/** Each action resolves with what it promises. */
const actions: Record<string, (step: Step) => Promise<{ opensNothing?: boolean; stops?: (call: Call) => boolean } | void>> = {
  async share({ service, caller, note }) {
    const terms = note({
      ...pick<object>({}, { paths: ['/v1'] }, { methods: ['GET'] }, { replace: true }),
      expiresAt: pick(undefined, inHours(1), inHours(9)),
    })
    await configEntries.items.changeShares(each => ({
      entries: share(each, [service], [caller], terms),
      lifts: [shareCall(service, caller)],
    }))
  },
  async limit({ service, caller, note }) {
    const { access, isExported } = sharingView(source)
    const terms = note(pick<object>({ limits: { requestsPerSecond: pick(10, 100) } }, { expiresAt: inHours(1) }))
    const { requests, reason } = access.direct.of(caller, service)
    await configEntries.items.changeShares(each => ({
      entries: share(each, [service], [caller], terms),
      lifts: [shareCall(service, caller)],
    }))
    return { opensNothing: requests !== 'none' && reason !== 'default' && isExported(service, caller.peer) }
  },
  async unshare({ service, caller, note }) {
    const named = note(pick(caller, caller, caller, { ...caller, name: '' }))
    const request = { services: note(pick([service], [service], [service], [])), callers: [named], isDryRun: false }
    await unshareServices(request, { tables, configEntries }, each => each)
    assert.deepEqual(stillPassing(request, sharingView(source)), [], 'unshare succeeds')
    const isNamed = (call: Call) => call.peer === named.peer && ['', call.name === 'nobody' ? '*' : call.name].includes(named.name)
    return { opensNothing: true, stops: call => isNamed(call) && request.services.every(each => each === call.service) }
  },
  async wait() {
    nowMs += 3_600_000
    return { opensNothing: true }
  },
  async deny({ service, caller, note }) {
    const entry = asWritten(tables.configEntry('service-intentions', service).value)
    const others = entry?.sources.filter(each => each.name !== caller.name || each.peer !== caller.peer) ?? []
    const added = note(pick([], [{ ...caller, action: 'deny', description: 'expired at end of contract' }]))
    await write({ ...entry, kind: 'service-intentions', name: service, sources: [...others, ...added] })
  },
  async audit({ service }) {
    const entry = asWritten(tables.configEntry('service-intentions', service).value)
    if (entry) await write({ ...entry, meta: entry.meta ? undefined : { 'isthmus-audit': 'true' } })
  },
  async members({ note }) {
    const [name, members] = note([pick('one', 'two'), ['east', 'acme'].filter(() => random() < 0.7)] as const)
    const former = tables.configEntry('sameness-group', name).value?.members.map(each => each.peer) ?? []
    await write({ kind: 'sameness-group', name, members: members.map(peer => ({ peer })) })
    return { opensNothing: members.every(each => former.includes(each)) }
  },
  async groupSource({ service, caller: { name }, note }) {
    const [entry, samenessGroup] = [asWritten(tables.configEntry('service-intentions', service).value), note(pick('one', 'two'))]
    const others = entry?.sources.filter(each => each.name !== name || each.samenessGroup !== samenessGroup) ?? []
    const terms = pick<object>(
      { action: 'allow' },
      { action: 'allow', expiresAt: inHours(1) },
      { action: 'deny' },
      { permissions: permissionsOf({ methods: ['GET'] }) },
    )
    await write({
      ...entry,
      kind: 'service-intentions',
      name: service,
      sources: [...others, ...note(pick([], [{ name, samenessGroup, ...terms }], [{ name, samenessGroup, ...terms }]))],
    })
  },
  async groupExport({ service, note }) {
    const rows = asWritten(tables.configEntry('exported-services', 'default').value)?.services ?? []
    const others = rows.map(({ name, consumers }) => ({
      name,
      consumers: consumers.filter(each => name !== service || !each.samenessGroup),
    }))
    const added = { name: service, consumers: note(pick([], [{ samenessGroup: pick('one', 'two') }])) }
    await write({ kind: 'exported-services', name: 'default', services: [...others, added].filter(each => each.consumers.length > 0) })
  },
  async route({ note }) {
    const [name, service] = pick<[string, string]>(['api', 'stock'], ['api', 'spare'], ['stock', 'spare'])
    const entry = note(
      pick<any>(
        {
          kind: 'service-router',
          name,
          routes: [{ match: { http: { pathPrefix: pick('/', '/v1', '/admin') } }, destination: { service } }],
        },
        { kind: 'service-splitter', name, splits: [{ weight: 50 }, { weight: 50, service }] },
        { kind: 'service-resolver', name, ...pick<object>({ redirect: { service } }, { failover: { '*': { targets: [{ service }] } } }) },
      ),
    )
    await (note(random() < 0.4) ? configEntries.delete(entry.kind, name) : write(entry))
  },
  async import() {
    const listed = (chance: number) =>
      [...services, '*'].filter(() => random() < chance).map(name => ({ name, callers: pick(['web'], ['*'], ['web', 'other']) }))
    if (random() < 0.5) return void (await write({ kind: 'imported-services', name: 'west', services: listed(0.6) }))
    const exceptions = listed(0.2).map(each => Object.assign(each, { peer: 'west' }))
    await write({ kind: 'imported-services', name: '*', services: listed(0.2), allPeers: listed(0.4), exceptions })
  },
  async app({ caller, note }) {
    const url = note(pick('http://10.1.0.1:80', 'http://10.1.0.2:8080', 'http://wiki.corp.test', 'https://shop.corp.test'))
    const terms = note(pick<object>({ paths: ['/v1'] }, { methods: ['GET'] }, { replace: true }, { paths: ['no-slash'] }))
    if (note(random() < 0.3)) await runOnHost(world, operations.removeApp())
    interruptions.apps += await interruptAtEachWrite(world, operations.shareApp(url, [caller], terms))
    // The other actions need the app, also if its share was refused.
    if (tables.instances('api').value.length === 0) await runOnHost(world, operations.shareApp(url, [], {}))
  },
  async port({ note }) {
    const [at, opens] = note([pick(0, 1, 2), random() < 0.7] as const)
    // A port stays held when its import is removed by hand.
    if (note(random() < 0.3)) await write({ kind: 'imported-services', name: 'east', services: [] })
    const operation = opens ? operations.openPort(services[at]!, pick(9000, 9100) + at) : operations.closePorts(pick([services[at]!], []))
    interruptions.ports += await interruptAtEachWrite(world, operation, !opens)
    return { opensNothing: true }
  },
  save: async () => void (backup = entries()),
  restore: () => restore(pick(backup, backup, initial)),
}

/** Reads a listed access as a person would. Throws on unknown words, so that no text escapes the comparison. */
function allows(text: string, call: Call, target: string): boolean {
  if (/^(denied$|none$|expired at )/.test(text)) return false
  if (text.includes(' if routed to '))
    return text.split('; ').some(each => each.endsWith(` to ${target}`) && allows(each.split(' if ')[0]!, call, target))
  const [isGet, isV1] = [call.method === 'GET', call.path.startsWith('/v1/')]
  const meanings: Record<string, boolean> = { all: true, GET: isGet, '/v1, /v1/*': isV1, 'GET /v1, GET /v1/*': isGet && isV1 }
  return text.split(' within ').every(each => meanings[each] ?? assert.fail(`unknown access ${text}`))
}

function checkShareList(decided: Decisions[]) {
  const rows = shareRows(sharingView(source), tables)
  const rules = accessRules(tables, { acl: { defaultIntentionPolicy: 'deny' }, config: source } as any, managementAuthorizer)
  for (const [at, call] of calls.entries()) {
    const rowOf = (service: string, name: string) =>
      rows.find(each => each.Service === service && each.Caller === name && each.Peer === call.peer)
    const row = rowOf(call.service, call.name) ?? rowOf(call.service, '*') ?? rowOf('*', call.name) ?? rowOf('*', '*')
    if (row?.Service === call.service) assert.equal(row.Exported, decided[at]!.length > 0, `${call.text}: Exported`)
    for (const { target, passes } of decided[at]!) {
      assert.equal(row !== undefined && allows(row.Access, call, target), passes, `${call.text} at ${target}: the list has ${row?.Access}`)
      if (passes) assert.match(row!.State, /active|audited/, `${call.text}: State`)
    }
    if (at % requests.length > 0) continue
    const isOpen = decided.slice(at, at + requests.length).some(each => partOf(each) > 0)
    if (isOpen || (row?.Service === call.service && /denied|expired/.test(row.State)))
      assert.equal(accessOf(call, call.service, rules).length > 0, isOpen, `${call.text}: Still open`)
  }
}

/** The cluster also plays the importer, under the peer name west. */
async function checkImportList(decided: Decisions[]) {
  const { access, isExported } = sharingView(source)
  const exported = services
    .filter(name => isExported(name, 'east'))
    .map(name => ({ name, protocol: 'http', chain: access.entries.chain!(name) }))
  const intentions = { all: tables.enforcedIntentions().value, get: access.entries.intentions }
  const sent = Terms.parse(JSON.parse(new OfferedTerms('east').json(exported, intentions, undefined)))
  const terms = rememberTerms(tables.peering('west').value?.terms, sent, nowMs)
  await world.put(keys.peering('west'), { ...Peering.parse({ id: 'west', name: 'west', state: 'ACTIVE' }), terms })
  const rows = importRows(tables).filter(each => each.Peer === 'west')
  for (const [at, call] of calls.entries()) {
    if (call.peer !== 'east') continue
    const consents = mayImport(importsOfCaller(storedImports(tables), call.name), call.name, call.service, 'west')
    const [row] = [call.name, '*'].flatMap(name => rows.filter(each => each.Service === call.service && each.Caller === name))
    const isListed = row?.Share === 'active' && row.Consent !== 'refused' && allows(row.Access.replace('part of: ', ''), call, '')
    const part = consents ? partOf(decided[at]!) : 0
    // A grant for all callers, or one that depends on the route, is an upper bound, because terms hide denials.
    const isExact = !row?.IsForAll && !row?.Access.startsWith('part of: ')
    if (isExact || part > 0) assert.equal(Number(isListed), isExact ? part : 1, `${call.text}: the importer lists ${JSON.stringify(row)}`)
  }
}

function checkEffects({ gained, lost, gaps }: Effects, before: Decisions[], after: Decisions[]) {
  assert.deepEqual([...gaps], [], 'the report is complete')
  for (const [list, sign] of [
    [gained, 1],
    [lost, -1],
  ] as const) {
    const changed = calls.filter((_, at) => Math.sign(partOf(after[at]!) - partOf(before[at]!)) === sign)
    for (const call of changed)
      assert.ok(
        list.some(each => covers(each.name, each.caller, call)),
        `${call.text} is reported as ${sign > 0 ? 'gained' : 'lost'}`,
      )
    // Other items may be about quotas, expiries, or calls that the test does not make.
    for (const { name, caller, text } of list.filter(
      each => each.name !== '*' && callers.includes(`${each.caller.name}@${each.caller.peer}`) && !/routed|routes/.test(each.text),
    ))
      if (!/instead of.*\)$/.test(text))
        assert.ok(
          changed.some(call => covers(name, caller, call)),
          `this has happened: ${text}`,
        )
  }
}

t.test(`lists, terms and reports agree with the proxies for ${steps} steps (seed ${runSeed})`, async t => {
  Date.now = () => nowMs
  t.teardown(() => {
    Date.now = realNow
    return world.close()
  })
  const seen = { passed: 0, refused: 0, routed: 0 }
  let before = decide()
  for (let step = 0; step < steps; step++) {
    const kind = pick(
      ...Object.keys(actions),
      'share',
      'share',
      'share',
      'share',
      'limit',
      'unshare',
      'route',
      'save',
      'members',
      'groupSource',
    )
    const [service, caller] = [pick('api', 'stock', ...services, '*'), callerOf(pick(...callers, '*@east', '*@acme'))]
    const [former, formerSet, histories, choices] = [entries(), entrySetOf(tables), [...tables.histories.values()], [] as unknown[]]
    try {
      const promised = await actions[kind]!({ service, caller, note: choice => (choices.push(choice), choice) }).catch(error => {
        if (!(error instanceof MeshError) || kind === 'unshare') throw error
      })
      let after = decide()
      for (const [at, call] of calls.entries()) {
        if (promised?.opensNothing) assert.ok(partOf(after[at]!) <= partOf(before[at]!), `${call.text} is not opened`)
        if (promised?.stops?.(call)) assert.equal(partOf(after[at]!), 0, `${call.text} is stopped`)
      }
      const changes = [...new Set([...former, ...entries()].map(keyOf))].flatMap(key => {
        const [old, next] = [former, entries()].map(all => all.find(each => keyOf(each) === key))
        return old === next ? [] : { kind: (old ?? next)!.kind, partition: undefined, before: old, after: next }
      })
      const revised = [...tables.histories.values()]
        .filter(each => !histories.includes(each))
        .map(each => ({ kind: 'revocation', partition: undefined, before: histories.find(({ id }) => id === each.id), after: each }))
      const effects =
        kind === 'restore'
          ? effectsOfRestore([formerSet, entrySetOf(tables)], [], source)
          : effectsOfChanges(accessDeciding(asEnforced([...changes, ...revised], tables)), source)
      if (kind !== 'wait') checkEffects(await effects, before, after)
      checkShareList(after)
      if (kind === 'wait' || kind === 'restore') {
        for (const name of [...services, '*']) await configEntries.items.revoke(each => expire(each, name, nowMs))
        const unrecorded = after
        after = decide()
        assert.deepEqual(after.map(partOf), unrecorded.map(partOf), 'recording an expiry changes no decision')
        checkShareList(after)
      }
      await checkImportList(after)
      for (const [at, decisions] of after.entries())
        for (const each of decisions) seen[!each.passes ? 'refused' : each.target === calls[at]!.service ? 'passed' : 'routed'] += 1
      before = after
    } catch (error) {
      const shown = (all: ConfigEntry[]) =>
        all.map(each => JSON.stringify(each, (key, value) => (/Index|^type|precedence|beforeExpiry/.test(key) ? undefined : value)))
      t.comment(
        [
          JSON.stringify([formerSet.revocations.all, tables.revocations().value.all]),
          'before:',
          ...shown(former),
          'written:',
          ...shown(entries().filter(each => !former.includes(each))),
        ].join('\n'),
      )
      return void t.fail(`step ${step}, ${kind} ${JSON.stringify([service, caller, choices])}: ${(error as Error).message}`)
    }
  }
  for (const [kind, count] of Object.entries(interruptions)) t.ok(count > steps / 50, `${count} operations on ${kind} were interrupted`)
  for (const [outcome, count] of Object.entries(seen)) t.ok(count > steps / 2, `${count} calls were ${outcome}`)
})
