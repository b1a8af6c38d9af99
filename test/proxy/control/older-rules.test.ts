// A snapshot from the disk of a client agent must not undo anything but the health of that agent's host.
import t from 'tap'
import { hostHealthFields, Self, type Resource } from '../../../src/mesh/snapshot/snapshot.ts'
import { hasOlderRules } from '../../../src/proxy/control/older-rules.ts'

const snapshotOf = (kind: string, value: object) =>
  new Map([[`${kind}/api`, { kind, name: 'api', version: JSON.stringify(value), value } as Resource]])
const stale = { kind: 'sync', revision: 1, ageMs: 5000 } as const
const isRefused = (kind: string, offered: object, held: object) =>
  hasOlderRules(snapshotOf(kind, offered), stale, snapshotOf(kind, held), 2)

t.test('every field of the proxy is protected, except the health of its host', async t => {
  for (const field of Object.keys(Self.shape))
    t.equal(isRefused('self', {}, { [field]: 'newer' }), !(hostHealthFields.self as readonly string[]).includes(field), field)
})

t.test('a removed instance does not return', async t => {
  const [one, other] = ['one', 'other'].map(id => ({ id, address: '127.0.0.1', port: 21_000, healthy: true }))
  t.ok(isRefused('endpoints', { endpoints: [one, other] }, { endpoints: [one] }), 'a removed instance')
  t.ok(isRefused('endpoints', { endpoints: [{ ...one, port: 1 }] }, { endpoints: [one] }), 'a former address')
  t.notOk(isRefused('endpoints', { endpoints: [{ ...one, healthy: false }] }, { endpoints: [one] }), 'another health is accepted')
})

t.test('only an older, unconfirmed snapshot is refused', async t => {
  const [offered, held] = [snapshotOf('intentions', { sources: [] }), snapshotOf('intentions', { sources: [{ name: 'web' }] })]
  t.ok(hasOlderRules(offered, stale, held, 2), 'other intentions')
  t.ok(hasOlderRules(new Map(), stale, held, 2), 'a missing resource')
  t.notOk(hasOlderRules(offered, { ...stale, ageMs: 0 }, held, 2), 'a server has confirmed it')
  t.notOk(hasOlderRules(offered, { ...stale, revision: 2 }, held, 2), 'it is as new as the plan')
})
