// Seeded sequences of all writers against a real store: commands, files, config writes, groups, routes, restores and the Kubernetes
// controller. The judge knows only the requests, and this rule: a call passes if the entries allow it and no revocation closes it, and a
// command lifts exactly the revocation that it names. ISTHMUS_STEPS and ISTHMUS_SEED choose another run.
import assert from 'node:assert/strict'
import t from 'tap'
import { actingAs } from '../../../../src/agent/lib/actor.ts'
import { importServices } from '../../../../src/agent/mesh/sharing/import.ts'
import { liftRevocations } from '../../../../src/agent/mesh/sharing/lift.ts'
import { removeDenial, shareServices } from '../../../../src/agent/mesh/sharing/share.ts'
import { unimportServices } from '../../../../src/agent/mesh/sharing/unimport.ts'
import { unshareServices } from '../../../../src/agent/mesh/sharing/unshare.ts'
import { restoreWrites } from '../../../../src/agent/state/backup/restore-writes.ts'
import { ConfigEntries } from '../../../../src/agent/state/catalog/entries/config-entries.ts'
import { PortOwners } from '../../../../src/agent/state/catalog/port-owners.ts'
import { migrateRevocations } from '../../../../src/agent/state/catalog/revocation-migration.ts'
import { storedImports } from '../../../../src/agent/state/catalog/tables/stored-imports.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { compileOrigin } from '../../../../src/mesh/authorization/authorize.ts'
import { CalledName, calledSources } from '../../../../src/mesh/authorization/called-name.ts'
import { type Consent, importsOfCaller, mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { compileSources } from '../../../../src/mesh/authorization/intention-sources.ts'
import { configEntryKinds } from '../../../../src/mesh/config/config-entry.ts'
import { withoutRevokedImports } from '../../../../src/mesh/authorization/import-fallback.ts'
import { withStoredDenials } from '../../../../src/mesh/access/stored-denials.ts'
import { namesExportedTo } from '../../../../src/mesh/routing/exported.ts'
import { requestFacts } from '../../../../src/mesh/routing/forwarded.ts'
import { asWritten } from '../../../../src/mesh/sharing/group-expansion.ts'
import { permissionsOf } from '../../../../src/mesh/sharing/shares.ts'
import { EntrySet } from '../../../../src/mesh/validation/entry-set.ts'
import { ShareRequest } from '../../../../src/wire/sharing/shares.ts'
import { isDeep } from '../../../support/deep.ts'
import { runSeed, seeded } from '../../../support/seeded.ts'
import { World } from '../snapshots/world.ts'

const steps = Number(process.env['ISTHMUS_STEPS'] ?? (isDeep ? 20_000 : 1500))
const stepsPerCluster = 50
t.setTimeout(600_000 + 50 * steps)

const [services, callers, peers] = [
  ['api', 'db'],
  ['web', 'job'],
  ['east', 'west'],
]
const [read, administer] = [requestFacts('GET', '/v1', []), requestFacts('POST', '/admin', [])]

/** Any name may be `*`. The peer of a local caller is empty. */
interface Calls {
  kind: string
  service: string
  peer: string
  caller: string
}

/** No writer names `other`. */
const calls: Calls[] = ['share', 'import'].flatMap(kind =>
  [...services, 'other'].flatMap(service =>
    (kind === 'share' ? [...peers, ''] : peers).flatMap(peer => [...callers, 'other'].map(caller => ({ kind, service, peer, caller }))),
  ),
)

const covers = (wide: Calls, other: Calls) =>
  wide.kind === other.kind && (['service', 'peer', 'caller'] as const).every(field => [other[field], '*'].includes(wide[field]))
const within = (named: Calls) => calls.filter(each => covers(named, each))

interface Entries {
  get: EntrySet['get']
  imports: readonly Consent[]
}

/** Returns the calls for which the request passes, by the rules that proxies get. A partner's call to api may be redirected to db. */
function passing({ get, imports }: Entries, defaultAction: 'allow' | 'deny', request = read): Set<Calls> {
  const intentions = (name: string) => get('service-intentions', name)
  const isAccepted = ({ service, peer, caller }: Calls) => {
    const sources = compileSources(intentions, service).sources.filter(each => (each.peer ?? '') === peer)
    return compileOrigin(sources, peer, { defaultAction, httpLike: true })(caller).authorize(request).allow
  }
  const called = get('service-resolver', 'api') && new CalledName(calledSources(intentions, 'api'))
  const isRedirected = (call: Calls) =>
    call.service === 'api' &&
    namesExportedTo(get('exported-services', 'default'), call.peer).has('api') &&
    called &&
    called.ruleOf(call.peer, call.caller)?.authorize(request).allow !== false &&
    isAccepted({ ...call, service: 'db' })
  const isImported = ({ service, peer, caller }: Calls) => mayImport(importsOfCaller(imports, caller), caller, service, peer)
  return new Set(calls.filter(call => (call.kind === 'import' ? isImported(call) : isAccepted(call) || isRedirected(call))))
}

/** What one command has revoked. `closed` must not pass. `mayBeClosed` may also have calls that had no access at that time. */
interface Revoked {
  named: Calls
  closed: Set<Calls>
  mayBeClosed: Set<Calls>
  /** The calls that could send any request at that time. */
  unrestricted: Set<Calls>
}

const copyOf = (all: readonly Revoked[]) =>
  all.map(each => ({ ...each, closed: new Set(each.closed), mayBeClosed: new Set(each.mayBeClosed) }))

/** With `olderSteps`, the cluster has servers of 0.6.0 for that many steps, and is then migrated. */
async function simulate(seed: number, olderSteps: number, counts: Record<string, number>): Promise<void> {
  const random = seeded(seed)
  const trace: string[] = []
  const pick = <T>(...items: T[]) => items[Math.floor(random() * items.length)]!
  const some = <T>(items: T[]) => items.filter(() => random() < 0.3)
  const note = <T>(choice: T) => (trace.push(`  ${JSON.stringify(choice)}`), choice)
  const count = (outcome: string) => (counts[outcome] = (counts[outcome] ?? 0) + 1)
  const world = await World.open()
  const { store, tables } = world
  let step = 0
  const configEntries = new ConfigEntries({ store, tables, datacenter: 'dc1', hasOlderServers: () => step < olderSteps })
  const parts = { tables, configEntries, portOwners: new PortOwners(store, tables) }
  const parse = (entry: any): any => configEntryKinds[entry.kind as 'mesh'].parse(note(entry))
  const permit = <T>(entries: T) => entries
  const defaultAction = pick('allow', 'deny' as const)
  const enforced = (): Entries => ({ get: (kind, name) => tables.configEntry(kind, name).value, imports: storedImports(tables) })
  const written = () => new EntrySet(tables.configEntries().value.map(asWritten), 'default')
  const check = (isTrue: unknown, text: string, call?: Calls) =>
    assert.ok(
      isTrue,
      `seed ${seed}: ${JSON.stringify(call)} ${text}\n${trace.join('\n')}\n${JSON.stringify(tables.revocations().value.all)}`,
    )

  function anyEntry(service: string, peer: string) {
    const origins = [...peers.map(each => ({ peer: each })), {}, { samenessGroup: 'all' }]
    const terms = () =>
      pick<object>({ action: 'allow' }, { action: 'allow' }, { action: 'deny' }, { permissions: permissionsOf({ methods: ['GET'] }) })
    const sources = [...callers, '*'].flatMap(name =>
      some(origins).map(each => ({ name, ...each, ...(service === '*' ? { action: pick('allow', 'deny') } : terms()) })),
    )
    const intentions = { kind: 'service-intentions', name: service, sources, meta: pick(undefined, undefined, { 'isthmus-audit': 'true' }) }
    const items = () => some([...services, 'd*', '*']).map(name => ({ name, callers: pick(['web'], ['*'], callers) }))
    const consumers = () =>
      pick<object[]>(
        [{ peer }],
        [{ samenessGroup: 'all' }],
        peers.map(each => ({ peer: each })),
      )
    return pick<object>(
      intentions,
      intentions,
      intentions,
      { kind: 'exported-services', name: 'default', services: services.map(name => ({ name, consumers: consumers() })) },
      { kind: 'imported-services', name: peer, services: items() },
      { kind: 'imported-services', name: '*', services: items(), allPeers: items(), exceptions: [] },
    )
  }

  const revoked: Revoked[] = []
  let backup = { saved: (await store.list('')).entries, revoked: copyOf(revoked) }
  /** `isVague` is for a request whose effect on overlapping revocations is not specified. */
  function lift(lifted: Calls, isVague = false): void {
    for (const each of revoked.filter(({ named }) => covers(named, lifted)))
      for (const call of within(lifted)) {
        if (each.closed.delete(call)) count('lifted')
        if (!isVague) each.mayBeClosed.delete(call)
      }
  }

  await configEntries.write(parse({ kind: 'proxy-defaults', name: 'global', config: { protocol: 'http' } }))
  await configEntries.write(parse({ kind: 'sameness-group', name: 'all', members: [] }))
  for (; step < stepsPerCluster; step += 1) {
    const [before, couldAdminister] = [passing(enforced(), defaultAction), passing(enforced(), defaultAction, administer)]
    const isGranted = passing(written(), defaultAction, administer)
    const [service, name, peer] = [pick(...services, ...services, '*'), pick(...callers, '*'), pick(...peers)]
    const isWhole = random() < 0.25
    const [chosen, importedPeer, local] = [pick([service], [service], []), pick(peer, peer, '*'), pick(...callers)]
    const named: Calls = { kind: 'share', service: chosen[0] ?? '*', peer, caller: isWhole ? '*' : name }
    const imported: Calls = { kind: 'import', service, peer: importedPeer, caller: name }
    /** Records a revocation. With `isComplete`, none of the named calls may pass afterwards. */
    const revoke = (request: Calls, isComplete: boolean) => {
      const after = passing(enforced(), defaultAction)
      for (const call of isComplete ? within(request) : []) check(!after.has(call), 'is revoked', call)
      // The revocation overrides the earlier lifts.
      for (const each of revoked) for (const call of within(request)) if (covers(each.named, call)) each.mayBeClosed.add(call)
      const closed = new Set(within(request).filter(each => before.has(each) && !after.has(each)))
      revoked.push({ named: request, closed, mayBeClosed: new Set(within(request)), unrestricted: isGranted })
      for (const call of after) check(before.has(call), 'is not opened by a revocation', call)
    }
    const share = (terms: object) =>
      shareServices(ShareRequest.parse({ services: [service], callers: [`${name}@${peer}`], ...note(terms) }), parts, permit)
    const unshare = () =>
      unshareServices({ services: chosen, callers: [{ name: isWhole ? '' : name, peer }], isDryRun: false }, parts, permit)
    const importIt = () => importServices({ targets: [{ peer: importedPeer, services: [service] }], callers: [name] }, parts)
    const unimport = () => unimportServices({ withdrawals: [{ peer: importedPeer, services: [service], callers: [name] }] }, parts)
    const writers: Record<string, () => Promise<unknown>> = {
      async share() {
        const terms = pick<object>({}, {}, { methods: ['GET'] }, { limits: { requestsPerSecond: 5 } }, { ttlMs: 86_400_000 })
        const call = calls.find(each => each.kind === 'share' && each.service === service && each.peer === peer && each.caller === name)
        const own = call ? revoked.filter(each => each.mayBeClosed.has(call)) : []
        const wasRestricted = own.some(each => each.closed.has(call!)) && !isGranted.has(call!)
        await share(terms)
        lift({ kind: 'share', service, peer, caller: name })
        const couldHave = own.some(each => each.named.caller === '*' || each.named.service === '*' || each.unrestricted.has(call!))
        if (!wasRestricted || couldHave || tables.configEntry('service-resolver', 'api').value || olderSteps > 0) return
        count('shared again on their former terms')
        const isAudited = written().get('service-intentions', service)?.meta
        check(isAudited || !passing(enforced(), defaultAction, administer).has(call!), 'keeps its former terms', call)
      },
      async unshare() {
        await unshare()
        revoke(named, chosen[0] !== '*' && (isWhole || name !== '*'))
      },
      async unshareLocal() {
        await unshareServices(
          { services: chosen, callers: [], localCallers: [{ name: local }], context: { defaultAction }, isDryRun: false },
          parts,
          permit,
        )
        revoke({ ...named, peer: '', caller: local }, true)
      },
      async lift() {
        await liftRevocations(
          { services: chosen, callers: isWhole ? [] : [`${name}@${peer}`], peers: isWhole ? [peer] : [] },
          parts,
          permit,
        )
        for (const each of chosen.length > 0 ? chosen : [...services, '*'])
          for (const caller of isWhole ? [...callers, '*'] : [name])
            lift({ ...named, service: each, caller }, each !== named.service || caller !== named.caller)
      },
      async liftLocal() {
        await liftRevocations({ services: [], callers: [`default/${local}`], peers: [] }, parts, permit)
        for (const each of [...services, '*']) lift({ kind: 'share', service: each, peer: '', caller: local }, olderSteps > 0)
      },
      async import() {
        await importIt()
        lift(imported)
      },
      async unimport() {
        await unimport()
        revoke(imported, false)
      },
      file() {
        const denial = () => removeDenial({ service, caller: { name, peer }, isDryRun: false }, parts)
        const runs = { share: () => share({ replace: true }), unshare, importIt, unimport, denial }
        const run: () => Promise<unknown> = runs[note(pick(...(Object.keys(runs) as (keyof typeof runs)[])))]
        return actingAs({ operation: 'apply', claimedFile: 'access.yaml' }, run)
      },
      async write() {
        const entry = parse(anyEntry(service, peer))
        await configEntries.write(entry, undefined, { isComplete: true })
        const summary = ({ sources = [], services: rows = [] }: any) =>
          [
            ...sources.map((each: any) => [each.name, each.peer, each.samenessGroup, each.action]),
            ...rows.map((each: any) => [each.name, each.callers, each.consumers?.length]),
          ]
            .map(String)
            .sort()
        assert.deepEqual(
          summary(asWritten(written().get(entry.kind, entry.name))),
          summary(entry),
          `seed ${seed}: the entry is stored as written`,
        )
      },
      delete: () =>
        configEntries.delete(...note(pick<any>(['service-intentions', service], ['imported-services', importedPeer]) as ['mesh', string])),
      route: () =>
        note(random() < 0.5)
          ? configEntries.write(parse({ kind: 'service-resolver', name: 'api', redirect: { service: 'db' } }))
          : configEntries.delete('service-resolver', 'api'),
      async group() {
        const [stored, members] = [tables.configEntry('sameness-group', 'all').value, peers.filter(() => random() < 0.6)]
        const includeLocal = random() < 0.4
        await configEntries.write(
          parse({ kind: 'sameness-group', name: 'all', includeLocal, members: members.map(each => ({ peer: each })) }),
        )
        const left = new Set([
          ...(stored?.members.flatMap(each => (members.includes(each.peer!) ? [] : each.peer!)) ?? []),
          ...(stored?.includeLocal && !includeLocal ? [''] : []),
        ])
        const after = passing(enforced(), defaultAction, administer)
        for (const call of calls.filter(each => each.kind === 'share' && left.has(each.peer))) {
          check(couldAdminister.has(call) || !after.has(call), 'gains nothing by leaving its group', call)
          revoked.push({
            named: { ...call, service: 'none' },
            closed: new Set(),
            mayBeClosed: new Set([call]),
            unrestricted: new Set(calls),
          })
        }
      },
      kubernetes() {
        const entry = parse(anyEntry(service, peer))
        return configEntries.items.changeClaimed(() => [{ kind: entry.kind, name: entry.name, entry }])
      },
      async save() {
        if (step >= olderSteps) backup = { saved: (await store.list('')).entries, revoked: copyOf(revoked) }
      },
      async restore() {
        if (step < olderSteps || backup.saved.every(({ key }) => !key.startsWith('config/'))) return
        const plan: any = {
          replaces: (key: string) => key.startsWith('config/'),
          takes: () => true,
          restoresPartition: () => true,
          omittedPartitions: [],
        }
        const present = new Map((await store.list('')).entries.map(each => [each.key, each]))
        const saved = backup.saved.map(({ key, value }) => ({ key, value: Buffer.from(value) }))
        for (const ops of (await restoreWrites({ plan, saved, present, revision: store.revision, datacenter: 'dc1' })).steps)
          if (ops.length > 0) await tables.reached((await store.txn({ ops })).revision)
        revoked.push(...copyOf(backup.revoked))
      },
    }
    const writer = pick(...Object.keys(writers), 'write', 'write', 'write', 'share', 'share', 'unshare')
    trace.push(`${step} ${writer} ${JSON.stringify({ service, name, peer, chosen, isWhole, importedPeer, local, defaultAction })}`)
    await actingAs({ operation: writer }, writers[writer]!).catch((error: unknown) => {
      if (!(error instanceof MeshError) || writer.startsWith('un')) throw error
      note(error.message)
    })
    if (step === olderSteps - 1) {
      const verdicts = () => [read, administer].map(each => [...passing(enforced(), defaultAction, each)])
      const former = verdicts()
      await migrateRevocations(store, tables, 'dc1')
      check(JSON.stringify(verdicts()) === JSON.stringify(former), 'the migration changes no verdict')
    }

    const [after, allowed] = [passing(enforced(), defaultAction), passing(written(), defaultAction)]
    const isRedirected = Boolean(tables.configEntry('service-resolver', 'api').value)
    const mayBeClosed = (call: Calls) => revoked.some(each => each.mayBeClosed.has(call))
    for (const call of calls) {
      const isClosed = revoked.some(each => each.closed.has(call))
      check(!isClosed || !after.has(call), 'stays closed', call)
      check(allowed.has(call) || !after.has(call), 'passes only if the entries allow it', call)
      if (isClosed && allowed.has(call)) count('closed against the entries')
      // No source can stand for the default policy, so a local caller may need an intention after a lift for one service.
      const needsIntention = call.peer === '' && defaultAction === 'allow' && calls.some(each => each.peer === '' && mayBeClosed(each))
      const isClosedAtTarget = isRedirected && call.service === 'api' && calls.some(each => each.peer === call.peer && mayBeClosed(each))
      if (olderSteps === 0 && allowed.has(call) && !after.has(call))
        check(mayBeClosed(call) || needsIntention || isClosedAtTarget, 'is closed only if it was revoked', call)
    }
    const ofOlderProxy = ({ caller, service: called, peer: at }: Calls) =>
      mayImport(withoutRevokedImports(importsOfCaller(storedImports(tables), caller)), caller, called, at)
    for (const call of calls)
      if (call.kind === 'import' && ofOlderProxy(call)) check(after.has(call), 'is also closed at a proxy of 0.6.0', call)
    const present = new EntrySet(tables.configEntries().value, 'default', tables.revocations().value)
    const moved = new EntrySet([...written().entries(), ...withStoredDenials(present)], 'default')
    for (const call of passing(moved, defaultAction))
      if (call.kind === 'import' || call.service !== 'api' || !isRedirected)
        check(after.has(call), 'is also closed in the saved files', call)
    for (const at of isRedirected ? [] : peers)
      for (const exported of namesExportedTo(written().exports, at).intersection(new Set(services))) {
        const own = within({ kind: 'share', service: exported, peer: at, caller: '*' })
        const servesOnlyRevoked = own.some(each => allowed.has(each)) && !own.some(each => after.has(each))
        const isVisible = namesExportedTo(tables.configEntry('exported-services', 'default').value, at).has(exported)
        check(isVisible !== servesOnlyRevoked, `${exported} is withheld from ${at} exactly if it serves only revoked calls`)
      }
  }
  await world.close()
}

t.test(`a call passes exactly if the entries allow it and it is not revoked, for ${steps} steps (seed ${runSeed})`, async t => {
  const counts: Record<string, number> = {}
  for (let run = 0; run < steps / stepsPerCluster; run += 1) await simulate(runSeed * 100_000 + run, run % 4 === 3 ? 30 : 0, counts)
  t.ok(counts['lifted']! > steps / 100, `${counts['lifted']} calls were lifted`)
  t.ok(counts['closed against the entries']! > steps / 10, `${counts['closed against the entries']} were closed against the entries`)
  t.comment(JSON.stringify(counts))
})
