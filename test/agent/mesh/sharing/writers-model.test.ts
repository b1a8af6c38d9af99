// Seeded sequences of all writers of shares and imports against a real store: commands, files, config writes, deletions, restores and the
// Kubernetes controller. No sequence without an explicit lift reopens a revoked call.
import assert from 'node:assert/strict'
import t from 'tap'
import { actingAs } from '../../../../src/agent/lib/actor.ts'
import { importServices } from '../../../../src/agent/mesh/sharing/import.ts'
import { liftRevocations } from '../../../../src/agent/mesh/sharing/lift.ts'
import { removeDenial } from '../../../../src/agent/mesh/sharing/share.ts'
import { sharingView } from '../../../../src/agent/mesh/sharing/sharing-view.ts'
import { unimportServices } from '../../../../src/agent/mesh/sharing/unimport.ts'
import { unshareServices } from '../../../../src/agent/mesh/sharing/unshare.ts'
import { keptRevocations } from '../../../../src/agent/state/backup/kept-revocations.ts'
import { parseRecord } from '../../../../src/agent/state/store/large-records.ts'
import { ConfigEntries } from '../../../../src/agent/state/catalog/entries/config-entries.ts'
import { PortOwners } from '../../../../src/agent/state/catalog/port-owners.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { type AdviceText, plainText } from '../../../../src/lib/text/advice.ts'
import { share } from '../../../../src/mesh/access/share.ts'
import { mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { configEntryKinds } from '../../../../src/mesh/config/config-entry.ts'
import { isDeep } from '../../../support/deep.ts'
import { runSeed, seeded } from '../../../support/seeded.ts'
import { World } from '../snapshots/world.ts'

const [services, callers, peers] = [
  ['api', 'db'],
  ['web', 'job'],
  ['east', 'west'],
]
/** No writer names `other`. */
const calls = ['share', 'import'].flatMap(kind =>
  [...services, 'other'].flatMap(service =>
    peers.flatMap(peer =>
      [...callers, 'other'].map(caller => ({ kind, service, peer, caller, text: `${kind} ${service} ${caller}@${peer}` })),
    ),
  ),
)

async function simulate(seed: number, counts: { revoked: number; kept: number; lifted: number }): Promise<void> {
  const random = seeded(seed)
  const trace: string[] = []
  const pick = <T>(...items: T[]) => items[Math.floor(random() * items.length)]!
  const some = <T>(items: T[]) => items.filter(() => random() < 0.35)
  const world = await World.open()
  const { store, tables } = world
  const configEntries = new ConfigEntries({ store, tables, datacenter: 'dc1' })
  const parts = { tables, configEntries, portOwners: new PortOwners(store, tables) }
  const parse = (entry: any): any => (trace.push(`  ${JSON.stringify(entry)}`), configEntryKinds[entry.kind as 'mesh'].parse(entry))

  function openCalls(): Set<string> {
    const { access } = sharingView({ tables, datacenter: 'dc1' })
    const isOpen = ({ kind, service, peer, caller }: (typeof calls)[number]) =>
      kind === 'share'
        ? access.direct.of({ name: caller, peer }, service).requests !== 'none'
        : mayImport(tables.configEntries('imported-services').value, caller, service, peer)
    return new Set(calls.filter(isOpen).map(each => each.text))
  }

  function anyEntry(service: string, peer: string) {
    const origins = [...peers.map(each => ({ peer: each })), { samenessGroup: 'all' }]
    const sources = [...callers, '*'].flatMap(name =>
      some(origins).map(each => Object.assign({ name, action: pick('allow', 'allow', 'deny') }, each)),
    )
    const items = () => some([...services, 'd*', '*']).map(name => ({ name, callers: pick(['web'], ['*'], callers) }))
    return pick<object>(
      { kind: 'service-intentions', name: service, sources, meta: pick(undefined, undefined, { 'isthmus-audit': 'true' }) },
      { kind: 'imported-services', name: peer, services: items() },
      { kind: 'imported-services', name: '*', services: items(), allPeers: items(), exceptions: [] },
    )
  }

  const list = async () => (await store.list('')).entries
  let saved = await list()
  async function restore(): Promise<void> {
    const [present, replaces] = [await list(), (key: string) => key.startsWith('config/')]
    const entries = new Map<string, object | undefined>([
      ...present.map(({ key }) => [key, undefined] as const),
      ...saved.filter(({ key }) => replaces(key)).map(({ key, value }) => [key, parseRecord(value) as object] as const),
      ...keptRevocations({ present, saved, replaces, datacenter: 'dc1' }).entries,
    ])
    for (const [key, entry] of entries) if (replaces(key)) await (entry ? world.put(key, entry) : world.delete(key))
  }

  const revoked = new Set<string>()
  const permit = <T>(entries: T) => entries
  await configEntries.write(parse({ kind: 'sameness-group', name: 'all', members: [] }))
  for (let step = 0; step < 50; step += 1) {
    const [service, name, peer] = [pick(...services, '*'), pick(...callers, '*'), pick(...peers)]
    const imported = { peer: pick(peer, peer, '*'), services: [service] }
    const unshared = { services: pick([service], [service], []), callers: [{ name: pick(name, name, ''), peer }], isDryRun: false }
    const commands = {
      share: () => configEntries.changeShares(each => share(each, [service], [{ name, peer }], {})),
      import: () => importServices({ targets: [imported], callers: [name] }, parts),
      unshare: () => unshareServices(unshared, parts, permit),
      unimport: () => unimportServices({ withdrawals: [{ ...imported, callers: [name] }] }, parts),
    }
    const fileStep = pick<() => Promise<unknown>>(...Object.values(commands), () =>
      removeDenial({ service, caller: { name, peer }, isDryRun: false }, parts),
    )
    const writers: Record<string, () => Promise<unknown>> = {
      ...commands,
      save: async () => (saved = await list()),
      restore,
      lift: () => liftRevocations({ services: [], callers: [], peers: [peer] }, parts, permit),
      file: () => actingAs<unknown>({ operation: 'apply', claimedFile: 'access.yaml' }, fileStep),
      write: () => configEntries.write(parse(anyEntry(service, peer))),
      delete: () =>
        random() < 0.5 ? configEntries.delete('service-intentions', service) : configEntries.delete('imported-services', imported.peer),
      group: () =>
        configEntries.write(
          parse({
            kind: 'sameness-group',
            name: 'all',
            members: some([...peers, ...peers])
              .slice(0, 2)
              .map(each => ({ peer: each })),
          }),
        ),
      kubernetes() {
        const entry = parse(anyEntry(service, peer))
        return configEntries.changeClaimed(() => [{ kind: entry.kind, name: entry.name, entry }])
      },
    }
    const writer = pick(...Object.keys(writers), 'write', 'write', 'unshare')
    trace.push(`${writer} ${JSON.stringify({ service, name, peer, imported, unshared })}`)
    const [before, keptClosed] = [openCalls(), [] as AdviceText[]]
    await actingAs({ operation: writer, keptClosed }, writers[writer]!).catch((error: unknown) => {
      if (!(error instanceof MeshError) || writer.startsWith('un')) throw error
    })
    const after = openCalls()
    const check = (isTrue: boolean, text: string) => assert.ok(isTrue, `seed ${seed}: ${text}\n${trace.join('\n')}`)
    for (const call of calls) {
      const { text } = call
      const isLifted = writer === 'lift' ? call.kind === 'share' && call.peer === peer : writer === call.kind && after.has(text)
      if (isLifted && revoked.delete(text)) counts.lifted += 1
      if (writer.startsWith('un') && before.has(text) && !after.has(text)) revoked.add(text)
      check(!revoked.has(text) || !after.has(text), `${text} stays closed`)
    }
    for (const { kind, text, ...call } of calls) {
      const isNoted = keptClosed.some(each => plainText(each).startsWith(`the import of ${call.service}@${call.peer} for ${call.caller} `))
      if (kind === 'import' && isNoted) check(revoked.has(text), `${text} is kept closed only if it was revoked`)
    }
    counts.revoked += revoked.size
    counts.kept += keptClosed.length
  }
  await world.close()
}

t.test(`no writer reopens a revoked call (seed ${runSeed})`, async t => {
  const counts = { revoked: 0, kept: 0, lifted: 0 }
  for (let run = 0; run < (isDeep ? 1000 : 40); run += 1) await simulate(runSeed + run, counts)
  for (const [outcome, count] of Object.entries(counts)) t.ok(count > 50, `${count} calls were ${outcome}`)
})
