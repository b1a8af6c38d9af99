// A change of shares or imports writes its history in the same transaction, and the history stops the steps of files.
import { unshareServices } from '../../../../src/agent/mesh/sharing/unshare.ts'
import { shareCall } from '../../../../src/mesh/access/revoked-shares.ts'
import t from 'tap'
import { ConfigEntries } from '../../../../src/agent/state/catalog/entries/config-entries.ts'
import { type Actor, actingAs } from '../../../../src/agent/lib/actor.ts'
import { share } from '../../../../src/mesh/access/share.ts'
import { expire } from '../../../../src/mesh/access/unshare.ts'
import { emptyImports } from '../../../../src/mesh/config/imported-services.ts'
import type { ShareTerms } from '../../../../src/mesh/sharing/shares.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'

const file = { operation: 'share', claimedFile: '/access/acme.yaml' }
const command = { operation: 'share' }
const refusal = /was revoked/

async function start(t: { teardown(close: () => unknown): void }) {
  const scene = await catalogScene()
  t.teardown(() => scene.close())
  const entries = new ConfigEntries({ ...scene, datacenter: 'dc1' })
  const callersOf = (names: string[]) => names.map(each => ({ name: each.split('@')[0]!, peer: each.split('@')[1]! }))
  return {
    tables: scene.tables,
    entries,
    share: (actor: Actor, names: string[], terms: ShareTerms = {}) =>
      actingAs(actor, () =>
        entries.items.changeShares(view => ({
          entries: share(view, ['api'], callersOf(names), terms),
          lifts: callersOf(names).map(each => shareCall('api', each)),
        })),
      ),
    unshare: (actor: Actor, names: string[], service = 'api') =>
      actingAs(actor, () =>
        unshareServices(
          { services: [service], callers: callersOf(names), isDryRun: false },
          { ...scene, configEntries: entries },
          each => each,
        ),
      ),
    importFor: (actor: Actor, callers: string[]) =>
      actingAs(actor, () => entries.items.changeImports(() => [{ ...emptyImports('acme'), services: [{ name: 'db', callers }] }])),
  }
}

t.test('a revocation covers the service and the partner', async t => {
  const { tables, ...scene } = await start(t)
  await scene.share(command, ['a@acme', 'b@acme'])
  await scene.unshare(command, ['a@acme'])
  const { modifyIndex } = tables.configEntry('service-intentions', 'api').value!
  t.equal(tables.histories.get('share api@acme').value?.modifyIndex, modifyIndex, 'it is written with the change')
  for (const caller of ['a', 'A', 'c', '*']) await t.rejects(scene.share(file, [`${caller}@acme`]), refusal, `no file opens ${caller}`)
  await t.resolves(scene.share(file, ['a@globex']), 'another partner is not affected')
  await scene.unshare(file, ['b@acme'])
  await t.resolves(scene.share(file, ['b@acme']), 'a caller that was open can move to another file')
  await scene.share(command, ['a@acme'])
  await scene.unshare(file, ['a@acme'])
  await t.resolves(scene.share(file, ['a@acme']), 'a command clears it for the caller that it names')
  await t.rejects(scene.share(file, ['c@acme']), refusal, 'and for no other')
})

t.test('an expiry counts as a revocation', async t => {
  const { entries, ...scene } = await start(t)
  await scene.share(command, ['a@acme'], { expiresAt: '2099-01-01T00:00:00Z' })
  await entries.items.revoke(view => expire(view, 'api', Date.parse('2099-01-02')))
  await scene.unshare(file, ['a@acme'])
  await t.rejects(scene.share(file, ['a@acme']), refusal, 'also once its denial is gone')
})

t.test('the revocation of a caller under a wildcard is recorded', async t => {
  const { tables, ...scene } = await start(t)
  await scene.share(file, ['*@acme'])
  await scene.unshare(command, ['a@acme'])
  t.match(tables.histories.get('share api@acme').value, { hasEnded: true, exempt: ['*'] }, 'and leaves the wildcard alone')
})

t.test('a revoked member stays closed', async t => {
  const scene = await start(t)
  await scene.share(file, ['a@acme'], { members: ['api-0'] })
  await scene.unshare(command, ['@acme'], 'api-0')
  await t.rejects(scene.share(file, ['a@acme'], { members: ['api-0'] }), refusal)
})

t.test('a revoked import stays closed', async t => {
  const { importFor } = await start(t)
  await importFor(file, ['web', 'job'])
  await importFor(file, ['web'])
  await t.resolves(importFor(file, ['web', 'job']), 'a withdrawal is no revocation')
  await importFor(command, ['web'])
  for (const caller of ['job', 'cron']) await t.rejects(importFor(file, ['web', caller]), refusal, `no file opens ${caller}`)
})

t.test('a revocation of more partners than a transaction has conditions records them all', async t => {
  const { tables, ...scene } = await start(t)
  const callers = Array.from({ length: 250 }, (_, at) => `web@p${at}`)
  await scene.share(command, callers)
  await scene.unshare(command, callers)
  t.equal([...tables.histories.values()].filter(each => each.hasEnded).length, callers.length, 'each partner has a history')
  t.notOk(tables.configEntry('service-intentions', 'api').value, 'and no share is left')
})
