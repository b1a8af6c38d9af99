/**
 * Two servers that write in turns, without waiting until they have seen each other's writes, answer like one store in memory: with the same conditions, floors
 * and revisions.
 */
import t from 'tap'
import { openEtcdStore } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import type { FloorRule, Op, Store, Txn } from '../../../../../src/agent/state/store/store.ts'
import { systemClock } from '../../../../../src/lib/clock.ts'
import { silentLogger } from '../../../../../src/lib/log.ts'
import { skipWithoutEtcd, startEtcd } from '../../../../support/etcd.ts'
import { MemoryDisk, MemoryStore } from '../memory-store.ts'
import * as fc from '../../../../support/fast-check.ts'

const logger = silentLogger()
const keys = ['a', 'a/1', 'a/2', 'b/1', 'b/2', 'c', 'floor/x', 'floor/y']
const prefixes = ['a', 'a/', 'b/', 'floor/', 'none/']
const values = ['x', 'y', 'z']

/** A record that changes or goes raises the floor that its value names, and the one that the value of `c` names. */
const floors: FloorRule = {
  raisedBy({ key, before, after }, read) {
    if (!before || key.startsWith('floor/') || String(before) === String(after)) return []
    const other = key === 'c' ? undefined : read('c')
    return [String(before), ...(other ? [`c ${String(other)}`] : [])]
  },
  raisedByPrefix: prefix => (prefix === 'b/' ? ['tree'] : undefined),
}

interface Step {
  server: number
  catchesUp: boolean
  /** The revision of a key as it is, or another one. */
  compares: [key: number, isRight: boolean][]
  ranges: [from: number, to: number, back: number][]
  ops: [kind: number, key: number, value: number][]
  after: number
}

const step: fc.Arbitrary<Step> = fc.record({
  server: fc.nat(1),
  catchesUp: fc.boolean(),
  compares: fc.array(fc.tuple(fc.nat(keys.length - 1), fc.boolean()), { maxLength: 2 }),
  ranges: fc.array(fc.tuple(fc.nat(keys.length - 1), fc.nat(keys.length - 1), fc.nat(6)), { maxLength: 1 }),
  ops: fc.array(fc.tuple(fc.nat(5), fc.nat(keys.length - 1), fc.nat(values.length - 1)), { maxLength: 4 }),
  after: fc.nat(40),
})

/** Of a floor only `modRevision` counts. */
const contents = async (store: Store) =>
  (await store.list('')).entries.map(({ key, value, createRevision, modRevision }) =>
    [key, Buffer.from(value).toString(), key.startsWith('floor/') ? '' : createRevision, modRevision].join(' '),
  )

void t.test('they do', { skip: skipWithoutEtcd }, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const open = () => openEtcdStore({ endpoints: etcd.endpoints, prefix: 'e', logger, floors })
  const servers = [await open(), await open()]
  t.teardown(() => Promise.all(servers.map(store => store.close())))
  const model = new MemoryStore({ disk: new MemoryDisk(), clock: systemClock, logger, floors })
  await fc.assert(
    fc.asyncProperty(fc.array(step, { maxLength: 15 }), async steps => {
      for (const { server, catchesUp, compares, ranges, ops, after } of steps) {
        const store = servers[server]!
        if (catchesUp) await store.catchUp()
        const compare: Txn['compare'] = [
          ...(await Promise.all(
            compares.map(async ([key, isRight]) => ({
              key: keys[key]!,
              modRevision: ((await model.get(keys[key]!))?.modRevision ?? 0) + (isRight ? 0 : 1),
            })),
          )),
          ...ranges.map(([from, to, back]) => ({ from: keys[from]!, to: keys[to]!, notAfter: Math.max(0, model.revision - back) })),
        ]
        const txn: Txn = {
          compare,
          ops: ops.map(([kind, key, value]): Op =>
            kind > 1
              ? { op: 'put', key: keys[key]!, value: Buffer.from(values[value]!) }
              : kind === 1
                ? { op: 'delete', key: keys[key]! }
                : { op: 'delete-prefix', prefix: prefixes[key % prefixes.length]! },
          ),
          // Rarely, and then above the revisions so far.
          ...(after > 36 && { after: model.revision + after }),
        }
        const answer = async (each: Store) => {
          try {
            const { ok, revision } = await each.txn(txn)
            // What writes nothing, or has a condition that cannot hold any more, may be answered without asking for the newest revision.
            return !ok ? 'refused' : ops.length > 0 ? `revision ${revision}` : 'holds'
          } catch (error) {
            return String(error)
          }
        }
        const [expected, actual] = [await answer(model), await answer(store)]
        if (actual !== expected) throw new Error(`answered ${actual}, not ${expected}`)
      }
      const expected = (await contents(model)).join('\n')
      for (const store of servers) {
        await store.catchUp()
        const actual = (await contents(store)).join('\n')
        if (actual !== expected) throw new Error(`has\n${actual}\nnot\n${expected}`)
      }
    }),
    { numRuns: process.env['ISTHMUS_DEEP'] === '1' ? 3000 : 60 },
  )
  t.ok(model.revision > 60)
})
