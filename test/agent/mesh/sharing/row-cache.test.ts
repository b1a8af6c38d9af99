// A listing of shares reuses the rows of the previous one, and never shows an outdated row.
import t, { type Test } from 'tap'
import { modelScene } from './model-scene.ts'
import { allShareRows, shareRows } from '../../../../src/agent/mesh/sharing/share-rows.ts'
import { type SharingSource, sharingView } from '../../../../src/agent/mesh/sharing/sharing-view.ts'
import type { ProxyStream } from '../../../../src/wire/cluster/server-link.ts'

const intentions = (name: string, fields: object = {}) => ({
  kind: 'service-intentions',
  name,
  sources: [{ name: 'web', peer: 'east', action: 'allow', ...fields }],
})
const exporting = (name: string, consumer: object) => ({
  kind: 'exported-services',
  name: 'default',
  services: [{ name, consumers: [consumer] }],
})
const redirect = { kind: 'service-resolver', name: 'shop', redirect: { service: 'stock' } }

/** Returns a cluster that shares `shop`, whose row has been listed once. */
async function listed(t: Test, ...entries: object[]) {
  const { world, tables } = await modelScene()
  t.teardown(() => world.close())
  const source: SharingSource = { tables, datacenter: 'dc1' }
  for (const entry of [exporting('shop', { peer: 'east' }), intentions('shop'), ...entries]) await world.entry(entry as any)
  const row = async (readsAll = true) => (await allShareRows(source, tables, readsAll)).rows.find(each => each.Service === 'shop')
  const first = await row()
  async function expectChange(): Promise<void> {
    const fresh = shareRows(sharingView(source), tables).find(each => each.Service === 'shop')
    t.notSame(fresh, first, 'the change concerns the row')
    t.strictSame(await row(), fresh, 'the next listing shows it')
  }
  return { world, source, row, first, expectChange }
}

t.test("a write of another service's intentions does not compute a row again", async t => {
  const { world, row, first } = await listed(t)
  await world.entry(intentions('spare') as any)
  t.equal(await row(), first)
})

const changes = {
  'its intentions': intentions('shop', { action: 'deny' }),
  'the exports': exporting('spare', { peer: 'east' }),
  'its resolver': redirect,
  'its service-defaults': { kind: 'service-defaults', name: 'shop', meta: { 'isthmus-host-header': 'shop.example' } },
  'the limits of its peer': { kind: 'mesh', peerLimits: [{ peer: 'east', requestsPerSecond: 5 }] },
}
for (const [what, entry] of Object.entries(changes))
  t.test(`a row follows a change of ${what}`, async t => {
    const { world, expectChange } = await listed(t)
    await world.entry(entry as any)
    await expectChange()
  })

t.test("a row follows the wildcard that decides at its route's target", async t => {
  const { world, expectChange } = await listed(t, redirect)
  await world.entry(intentions('*') as any)
  await expectChange()
})

t.test('a row follows an expiry that no server has recorded yet', async t => {
  const { expectChange } = await listed(t, intentions('shop', { expiresAt: '2999-01-01T00:00:00Z' }))
  t.capture(Date, 'now', () => Date.parse('3000-01-01T00:00:00Z'))
  await expectChange()
})

t.test('a row follows the registration of a service that is exported to a group', async t => {
  const group = { kind: 'sameness-group', name: 'all', members: [{ peer: 'east' }] }
  const { world, expectChange } = await listed(t, group, exporting('shop', { samenessGroup: 'all' }))
  await world.meshService('shop', {}, 21_010)
  await expectChange()
})

t.test('a row follows the proxies on its route', async t => {
  const { source, expectChange } = await listed(t, intentions('shop', { limits: { requestsPerSecond: 5 } }), intentions('stock'), redirect)
  const { node, service } = source.tables.connectInstances('stock').value[0]!
  source.proxies = [{ node: node.node, proxyId: service.id, isEnvoy: true, capabilities: [] as string[] } as ProxyStream]
  await expectChange()
})

t.test('a reader with fewer permissions neither gets nor leaves cached rows', async t => {
  const { source, row, first } = await listed(t, redirect, intentions('stock'))
  source.mayRead = name => name !== 'stock'
  t.notMatch(await row(false), { Targets: ['stock'] }, 'the hidden target is not named')
  delete source.mayRead
  t.strictSame(await row(), first, 'the next reader sees all')
})
