/** Conditions of large writes: few enough for the store, never less strict than one for each key, and no reason to fail beside other writers. */
import t from 'tap'
import { maxConditions, withinLimit } from '../../../../src/agent/state/catalog/conditions.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import type { Operation } from '../../../../src/agent/state/kv/transactions.ts'
import type { Compare, Op } from '../../../../src/agent/state/store/store.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'
import { seeded } from '../../../support/seeded.ts'

const seed = Number(process.env['ISTHMUS_SEED'] ?? 11)
const random = seeded(seed)
const below = (count: number) => Math.floor(random() * count)
const one = <T>(all: readonly T[]): T => all[below(all.length)]!

t.test('a large write is refused whenever a condition for each key would refuse it', async t => {
  t.comment(`ISTHMUS_SEED=${seed}`)
  const { store, tables, catalog, close } = await catalogScene()
  t.teardown(close)
  for (let node = 0; node < 12; node++) {
    const services = Array.from({ length: 20 }, (_, i) => ({
      id: `s${i}`,
      service: `app-${i % 7}`,
      port: 80,
      connect: { native: i % 2 === 0 },
    }))
    await catalog.change({
      register: services.map(service => ({
        node: `n${node}`,
        address: '127.0.0.1',
        service: service as never,
        checks: [{ checkId: `c-${service.id}`, name: 'c', serviceId: service.id } as never],
      })),
    })
  }
  const value = Buffer.from('{"value":"","flags":"0","lockIndex":0}')
  const kv = Array.from({ length: 600 }, (_, i) => keys.kv(`${one(['a', 'a/b', 'a/b/', 'é/', ''])}${i % 97}/${i}`))
  const fill = async () => {
    for (let i = 0; i < kv.length; i += 100) await store.txn({ ops: kv.slice(i, i + 100).map(key => ({ op: 'put', key, value })) })
  }
  const outcomes = { held: 0, refused: 0, strict: 0 }
  const runs = process.env['ISTHMUS_DEEP'] === '1' ? 4000 : 120
  for (let run = 0; run < runs; run++) {
    // Many runs delete more than they put.
    if (run % 200 === 0) await fill()
    const { entries, revision } = await store.list('')
    await tables.reached(revision)
    const stored = entries.filter(({ key }) => /^(?:kv|node|service|check|virtual-ip)\//.test(key))
    const names = new Set(stored.map(each => each.key))
    const compare = new Map<string, Compare>()
    const count = maxConditions + 1 + below(500)
    while (compare.size < count && compare.size < stored.length) {
      const { key, modRevision } = one(stored)
      if (random() < 0.8) compare.set(key, { key, modRevision })
      else if (key.startsWith('kv/') && !names.has(`${key}!`)) compare.set(`${key}!`, { key: `${key}!`, modRevision: 0 })
    }
    const conditions = withinLimit([...compare.values()], tables.revision)
    if (conditions.length > maxConditions) t.fail(`${conditions.length} conditions`)
    // Another writer was faster.
    const { key } = one(stored)
    const ops: Op[] = [
      one<Op>([
        { op: 'put', key, value: stored.find(each => each.key === key)!.value },
        { op: 'delete', key },
        ...(key.startsWith('kv/')
          ? [{ op: 'delete-prefix', prefix: key.slice(0, -1) } as const, { op: 'put', key: `${key}!`, value } as const]
          : []),
      ]),
    ]
    const isLate = random() < 0.9
    if (isLate) await store.txn({ ops })
    const { ok } = await store.txn({ compare: conditions, ops: [] })
    const now = new Map((await store.list('')).entries.map(each => [each.key, each.modRevision]))
    const holds = [...compare.values()].every(each => (now.get(each.key) ?? 0) === each.modRevision)
    if (ok && !holds) t.fail(`${JSON.stringify(ops)} was not seen`)
    if (!ok && !isLate) t.fail('nothing changed')
    outcomes[ok ? 'held' : holds ? 'strict' : 'refused'] += 1
  }
  t.comment(JSON.stringify(outcomes))
  t.ok(outcomes.held > runs / 10 && outcomes.refused > runs / 10)
})

t.test('large transactions succeed beside many writers of other keys', async t => {
  const { kv, transactions, catalog, sessions, tables, close } = await catalogScene()
  t.teardown(close)
  await catalog.register({ node: 'n', address: '127.0.0.1' })
  const session = await sessions.create({
    name: '',
    node: 'n',
    nodeChecks: [],
    serviceChecks: [],
    behavior: 'release',
    ttl: '',
    lockDelayMs: 0,
  })
  const done = new AbortController()
  let written = 0
  const writers = Array.from({ length: 16 }, async (_, writer) => {
    while (!done.signal.aborted) {
      const key = `k/${below(100_000)}`
      await (writer % 4 === 0 ? kv.delete(key, {}) : kv.put(key, Buffer.from('x'), {}))
      written += 1
      // Deleting a key that does not exist waits for nothing.
      await new Promise(resolve => setImmediate(resolve))
    }
  })
  for (let i = 0; i < 12; i++) {
    const operations = Array.from({ length: 128 }, (_, n): Operation => {
      const verb = i % 2 === 0 ? 'set' : 'lock'
      return {
        kind: 'kv',
        verb,
        key: `k/${below(100_000)}-${i}-${n}`,
        value: null,
        flags: '0',
        index: 0,
        session: verb === 'lock' ? session : '',
      }
    })
    const { ok } = await transactions.run(operations)
    if (!ok) t.fail('a transaction failed')
  }
  const held = tables.keysHeldBy(session).length
  await sessions.destroy(session)
  done.abort()
  await Promise.all(writers)
  t.equal(held, 6 * 128)
  t.equal(tables.keysHeldBy(session).length, 0)
  t.ok(written > 100, `${written} other writes`)
})
