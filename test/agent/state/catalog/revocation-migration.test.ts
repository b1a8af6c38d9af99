// The marks and denials of release 0.6.0 become revocations, in the store and in backups, and no verdict changes.
import t, { type Test } from 'tap'
import { shareServices } from '../../../../src/agent/mesh/sharing/share.ts'
import { sharingView } from '../../../../src/agent/mesh/sharing/sharing-view.ts'
import { unshareServices } from '../../../../src/agent/mesh/sharing/unshare.ts'
import { ConfigEntries } from '../../../../src/agent/state/catalog/entries/config-entries.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import {
  hasOlderRevocations,
  migrateRevocations,
  withMigratedRevocations,
} from '../../../../src/agent/state/catalog/revocation-migration.ts'
import { revokedCallsText } from '../../../../src/mesh/access/revocation-text.ts'
import { emptyHistory } from '../../../../src/mesh/apply/history.ts'
import { ServiceDefaults } from '../../../../src/mesh/config/config-entry.ts'
import { ImportedServices } from '../../../../src/mesh/config/imported-services.ts'
import { ServiceIntentions } from '../../../../src/mesh/config/intention-entry.ts'
import { asWritten } from '../../../../src/mesh/sharing/group-expansion.ts'
import { ShareRequest } from '../../../../src/wire/sharing/shares.ts'
import { World } from '../../mesh/snapshots/world.ts'

const allow = (name: string) => ({ name, peer: 'east', action: 'allow' })
const intentions = (name: string, ...sources: object[]) => ServiceIntentions.parse({ kind: 'service-intentions', name, sources })
const permit = <T>(entries: T) => entries

async function scene(t: Test, hasOlderServers = false) {
  const world = await World.open()
  t.teardown(() => world.close())
  const { store, tables } = world
  const configEntries = new ConfigEntries({ store, tables, datacenter: 'dc1', hasOlderServers: () => hasOlderServers })
  const parts = { tables, configEntries }
  return {
    store,
    ...parts,
    /** Stores an entry as 0.6.0 has, with a revocation's denial for each of `revoked`. */
    stored: (name: string, sources: object[], revoked: object[] = []) => {
      const entry = intentions(name, ...sources, ...revoked.map(each => ({ ...each, action: 'deny' })))
      const marked = entry.sources.map((each, at) => (at < sources.length ? each : { ...each, isRevoked: true }))
      return world.put(keys.configEntry(entry.kind, name), { ...entry, sources: marked })
    },
    history: (id: string, fields: object) => world.put(keys.history(id), { ...emptyHistory(id), ...fields }),
    migrate: () => migrateRevocations(store, tables, 'dc1'),
    revoked: () => tables.revocations().value.all.map(revokedCallsText).sort(),
    isOpen: (name: string) => sharingView({ tables, datacenter: 'dc1' }).access.of({ name, peer: 'east' }, 'api').isOpen,
    share: (terms: object) => shareServices(ShareRequest.parse({ services: ['api'], callers: ['web@east'], ...terms }), parts, permit),
    unshare: () => unshareServices({ services: ['api'], callers: [{ name: 'web', peer: 'east' }], isDryRun: false }, parts, permit),
  }
}

t.test('names with ports are refused beside older servers', async t => {
  const { configEntries } = await scene(t, true)
  for (const entry of [
    ServiceDefaults.parse({ kind: 'service-defaults', name: 'git', virtualPorts: [{ port: 22, service: 'ssh' }] }),
    ImportedServices.parse({ kind: 'imported-services', name: 'east', services: [{ name: 'git', hosts: ['git.example:22'] }] }),
  ])
    await t.rejects(configEntries.write(entry), /need every server upgraded/, entry.kind)
  const imports = ImportedServices.parse({
    kind: 'imported-services',
    name: 'east',
    services: [{ name: 'git', hosts: ['git.example:22'] }],
  })
  const ofCommand = configEntries.items.changeShares(() => ({ entries: [imports as any], lifts: [] }))
  await t.rejects(ofCommand, /need every server upgraded/, 'also in a command that may lift a revocation')
})

t.test('a mark closes no call that the entries allow', async t => {
  const { stored, history, migrate, revoked, isOpen, tables } = await scene(t)
  await stored('api', [allow('web')])
  await history('share api@east', { marks: [{ caller: '*', isRevoked: true }] })
  await migrate()
  t.same(revoked(), ['api for *@east, except api for web@east'])
  t.ok(isOpen('web'))
  t.notOk(hasOlderRevocations(tables), 'nothing is left to migrate')
})

t.test('a denial without a mark becomes a revocation, and stays until a write removes it', async t => {
  const { stored, history, migrate, revoked, isOpen, configEntries, tables } = await scene(t)
  await stored('api', [allow('*')], [{ name: 'web', peer: 'east' }, { name: 'local' }, { name: 'withdrawn', peer: 'east' }])
  await history('share api@east', { withdrawn: [{ caller: 'withdrawn' }] })
  await migrate()
  t.same(revoked(), ['api for local', 'api for web@east'], "also that of a local caller, but not a file's withdrawal")
  t.equal(asWritten(tables.configEntry('service-intentions', 'api').value)?.sources.length, 4)
  await configEntries.write(intentions('api', allow('*')))
  t.notOk(isOpen('web'), 'the revocation outlasts its denial')
})

t.test('the former terms are unknown, so a share must state them', async t => {
  const { history, migrate, share, isOpen } = await scene(t)
  await history('share api@east', { marks: [{ caller: 'web', isRevoked: true }] })
  await migrate()
  await t.rejects(share({ ttlMs: 60_000 }), /add --path, --method or --replace/)
  await share({ replace: true })
  t.ok(isOpen('web'))
})

t.test('a backup is migrated by its own entries', async t => {
  const { stored, store } = await scene(t)
  await stored('api', [allow('*')], [{ name: 'web', peer: 'east' }])
  const records = withMigratedRevocations((await store.list('')).entries, 'dc1')
  const text = (key: string) => Buffer.from(records.find(each => each.key === key)!.value).toString()
  t.match(JSON.parse(text(keys.history('share api@east'))), { revocations: [{ caller: 'web', former: 'unknown' }] })
  t.notMatch(text(keys.configEntry('service-intentions', 'api')), 'isRevoked')
})

t.test('beside servers of 0.6.0, a revocation stores its denial, and a write that lacks it is refused', async t => {
  const { configEntries, unshare, tables, isOpen } = await scene(t, true)
  await configEntries.write(intentions('api', allow('*')))
  await unshare()
  t.match(tables.configEntry('service-intentions', 'api').value?.sources, [{ name: 'web', action: 'deny', isRevoked: true }])
  t.same(tables.histories.get('share api@east').value?.marks, [{ caller: 'web', isRevoked: true }])
  await t.rejects(configEntries.write(intentions('api', allow('*'))), /would reopen api for web@east/)
  await t.resolves(configEntries.write(intentions('api', allow('job'))), 'a write that opens nothing revoked is stored')
  t.same([isOpen('web'), isOpen('job')], [false, true])
})
