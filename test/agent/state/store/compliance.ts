/**
 * Tests for every engine of the store: run them with a function that opens an empty store. Properties of a single engine (locks, files,
 * history sizes) are tested separately.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { MeshError } from '../../../../src/lib/errors.ts'
import { compareText } from '../../../../src/lib/collections/order.ts'
import {
  storeLimits,
  type Entry,
  type FloorRule,
  type Op,
  type Store,
  type WatchBatch,
  type WatchEvent,
} from '../../../../src/agent/state/store/store.ts'
import * as fc from '../../../support/fast-check.ts'

export interface OpenedStore {
  store: Store
  /** Closes the store and removes everything it left. */
  close(): Promise<void>
}

const bytes = (text: string): Uint8Array => new TextEncoder().encode(text)
const text = (value: Uint8Array | null): string | null => value && new TextDecoder().decode(value)
const put = (key: string, value = '', lease?: string): Op => ({
  op: 'put',
  key,
  value: bytes(value),
  ...(lease === undefined ? {} : { lease }),
})
const plainEvents = (events: WatchEvent[]): unknown[] => events.map(({ value, ...rest }) => ({ ...rest, value: text(value) }))

/** Collects the batches of a watch, and lets a test wait for them. */
export function collect(
  store: Store,
  prefix: string,
  after: number,
): { batches: WatchBatch[]; compacted: number[]; until(count: number): Promise<void>; close(): void } {
  const batches: WatchBatch[] = []
  const compacted: number[] = []
  let wake = (): void => {}
  const watch = store.watch(prefix, after, {
    onBatch(batch) {
      batches.push(batch)
      wake()
    },
    onCompacted(revision) {
      compacted.push(revision)
      wake()
    },
  })
  return {
    batches,
    compacted,
    async until(count) {
      while (batches.length + compacted.length < count) {
        await new Promise<void>(resolve => {
          wake = resolve
        })
      }
    },
    close: () => watch.close(),
  }
}

async function codeOf(promise: Promise<unknown>): Promise<string> {
  try {
    await promise
    return 'none'
  } catch (error) {
    return error instanceof MeshError ? error.code : String(error)
  }
}

export interface EngineTraits {
  /** Transactions that run at the same time and do not touch each other may get one revision. */
  sharesRevisions?: boolean
}

export function storeCompliance(
  name: string,
  open: (options: { floors?: FloorRule }) => Promise<OpenedStore>,
  traits: EngineTraits = {},
): void {
  const test: Define = (title, body, floors) => {
    void t.test(`${name}: ${title}`, async t => {
      const opened = await open(floors ? { floors } : {})
      try {
        await body(t, opened.store)
      } finally {
        await opened.close()
      }
    })
  }
  readsAndWrites(test)
  refusals(test)
  watches(test)
  early(test, traits)
  leases(test)
  floors(test)
  model(test)
}

type Define = (title: string, body: (t: Test, store: Store) => Promise<void>, floors?: FloorRule) => void

function readsAndWrites(test: Define): void {
  test('a read during a write is not ahead of the revision', async (t, store) => {
    let ahead = 0
    for (let i = 0; i < 50; i++) {
      const writing = store.txn({ ops: [put(`key-${i}`)] })
      let entry: Entry | undefined
      while (!entry) {
        await nextTurn()
        // Lets the commit end while the event loop is busy.
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2)
        entry = await store.get(`key-${i}`)
      }
      if (entry.modRevision > store.revision) ahead += 1
      await writing
    }
    t.equal(ahead, 0)
  })

  test('a write is read back with its revisions, which start after 1 and never fall', async (t, store) => {
    const start = store.revision
    t.ok(start >= 1)
    t.equal(await store.get('a'), undefined)
    const first = await store.txn({ ops: [put('a', 'one')] })
    t.same(first, { ok: true, revision: start + 1 })
    const second = await store.txn({ ops: [put('a', 'two'), put('b', '')] })
    t.same(second, { ok: true, revision: start + 2 })
    t.equal(store.revision, start + 2)
    const entry = await store.get('a')
    t.same({ ...entry, value: text(entry!.value) }, { key: 'a', value: 'two', createRevision: start + 1, modRevision: start + 2 })
    t.equal((await store.get('b'))!.value.byteLength, 0)
  })

  test('a deleted key is gone and, written again, is new', async (t, store) => {
    await store.txn({ ops: [put('a', 'one')] })
    const gone = await store.txn({ ops: [{ op: 'delete', key: 'a' }] })
    t.equal(await store.get('a'), undefined)
    const again = await store.txn({ ops: [put('a', 'two')] })
    t.equal(again.revision, gone.revision + 1)
    t.equal((await store.get('a'))!.createRevision, again.revision)
  })

  test('a transaction that changes nothing makes no revision', async (t, store) => {
    const { revision } = await store.txn({ ops: [put('a', 'one')] })
    t.same(
      await store.txn({
        ops: [
          { op: 'delete', key: 'b' },
          { op: 'delete-prefix', prefix: 'c/' },
        ],
      }),
      { ok: true, revision },
    )
    t.same(await store.txn({ ops: [] }), { ok: true, revision })
  })

  test('a list is what a prefix covers, in byte order of the keys, as of one revision', async (t, store) => {
    const names = ['p/', 'p/b', 'p/a', 'p/a/1', 'p/é', 'p/\u{ff5e}', 'p/\u{1f600}', 'p/~', 'p', 'q', 'o', 'p/A']
    await store.txn({ ops: names.map(key => put(key, key)) })
    const sorted = (wanted: string[]): string[] => wanted.sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)))
    const { entries, revision } = await store.list('p/')
    t.equal(revision, store.revision)
    t.same(
      entries.map(entry => [entry.key, text(entry.value)]),
      sorted(names.filter(key => key.startsWith('p/'))).map(key => [key, key]),
    )
    t.same(
      (await store.list('')).entries.map(entry => entry.key),
      sorted(names),
    )
    t.same((await store.list('nothing')).entries, [])
  })

  test('a deleted prefix takes its keys and no neighbour', async (t, store) => {
    await store.txn({ ops: ['a', 'a/', 'a/1', 'a/2', 'a0', 'b'].map(key => put(key)) })
    await store.txn({ ops: [{ op: 'delete-prefix', prefix: 'a/' }] })
    t.same(
      (await store.list('')).entries.map(entry => entry.key),
      ['a', 'a0', 'b'],
    )
  })

  test('a comparison that fails writes nothing and says the current revision', async (t, store) => {
    const made = await store.txn({ compare: [{ key: 'a', modRevision: 0 }], ops: [put('a', 'one')] })
    t.ok(made.ok)
    t.same(await store.txn({ compare: [{ key: 'a', modRevision: 0 }], ops: [put('a', 'two')] }), { ok: false, revision: made.revision })
    const stale = { key: 'b', modRevision: 7 }
    t.same(await store.txn({ compare: [{ key: 'a', modRevision: made.revision }, stale], ops: [put('a', 'two'), put('c')] }), {
      ok: false,
      revision: made.revision,
    })
    t.equal(text((await store.get('a'))!.value), 'one')
    t.equal(await store.get('c'), undefined)
    const swapped = await store.txn({ compare: [{ key: 'a', modRevision: made.revision }], ops: [put('a', 'two')] })
    t.same(swapped, { ok: true, revision: made.revision + 1 })
  })

  test('a range is compared by what was written in it, with both its ends, and not by what was deleted', async (t, store) => {
    const at = (await store.txn({ ops: ['p', 'p/a', 'p/m', 'p/z', 'q'].map(key => put(key)) })).revision
    const holds = async (from: string, to: string, notAfter: number) => {
      const { ok, revision } = await store.txn({ compare: [{ from, to, notAfter }], ops: [] })
      t.equal(revision, store.revision)
      return ok
    }
    t.same(await holds('p/a', 'p/z', at), true, 'the range holds at the revision of its last write')
    t.same(await holds('p/a', 'p/z', at - 1), false, 'it fails at an earlier revision')
    t.same(await holds('x', 'y', 0), true, 'an empty range holds')
    const next = (await store.txn({ ops: [put('p/m/n'), put('é')] })).revision
    t.same(await holds('p/a', 'p/m', at), true, 'a range that ends before the new key holds')
    t.same(await holds('p/n', 'p/z', at), true, 'a range that begins after it holds')
    t.same(await holds('p/m/n', 'p/m/n', at), false, 'a range of only the new key fails')
    t.same(await holds('p/m', 'p/n', at), false, 'a range around the new key fails')
    t.same(await holds('p/a', 'p/z', next), true, 'the range holds at the new revision')
    t.same(await holds('z', '\u{1f600}', at), false, 'a range with a new non-ASCII key fails')
    await store.txn({ ops: [{ op: 'delete', key: 'p/m/n' }] })
    t.equal(await holds('p/a', 'p/z', at), true)
    const refused = await store.txn({
      compare: [
        { key: 'q', modRevision: at },
        { from: 'a', to: 'é', notAfter: at },
      ],
      ops: [put('lost')],
    })
    t.equal(refused.ok, false)
    t.equal(await store.get('lost'), undefined)
  })

  test('64 writers that increment one counter by compare-and-set lose no increment', async (t, store) => {
    let attempts = 0
    await Promise.all(
      Array.from({ length: 64 }, async () => {
        for (;;) {
          attempts += 1
          const entry = await store.get('counter')
          const value = Number(entry ? text(entry.value) : 0) + 1
          const compare = [{ key: 'counter', modRevision: entry?.modRevision ?? 0 }]
          if ((await store.txn({ compare, ops: [put('counter', String(value))] })).ok) return
        }
      }),
    )
    t.equal(text((await store.get('counter'))!.value), '64')
    t.ok(attempts > 64, 'they did collide')
  })

  test("a value is the store's own: changing the buffer afterwards changes nothing", async (t, store) => {
    const value = bytes('before')
    const written = store.txn({ ops: [{ op: 'put', key: 'a', value }] })
    value.fill(0)
    await written
    const entry = await store.get('a')
    t.equal(text(entry!.value), 'before')
    entry!.value.fill(0)
    t.equal(text((await store.get('a'))!.value), 'before')
  })
}

function refusals(test: Define): void {
  test('a transaction beyond the limits is refused as too large, and one at the limits is taken', async (t, store) => {
    const { maxOps, maxCompares, maxTxnBytes, maxKeyBytes } = storeLimits
    const absent = (count: number) => Array.from({ length: count }, (_, i) => ({ key: `none${i}`, modRevision: 0 }))
    t.equal(await codeOf(store.txn({ compare: absent(maxCompares + 1), ops: [put('k')] })), 'too-large')
    t.equal(await codeOf(store.txn({ compare: absent(maxCompares), ops: [put('k')] })), 'none')
    const many = (count: number): Op[] => Array.from({ length: count }, (_, i) => put(`k${i}`))
    const sized = (size: number): Op[] => [{ op: 'put', key: 'k', value: new Uint8Array(size - 1) }]
    t.equal(await codeOf(store.txn({ ops: many(maxOps + 1) })), 'too-large')
    t.equal(await codeOf(store.txn({ ops: many(maxOps) })), 'none')
    t.equal(await codeOf(store.txn({ ops: sized(maxTxnBytes + 1) })), 'too-large')
    t.equal(await codeOf(store.txn({ ops: sized(maxTxnBytes) })), 'none')
    t.equal(await codeOf(store.txn({ ops: [put('é'.repeat(maxKeyBytes / 2) + 'x')] })), 'too-large')
    t.equal(await codeOf(store.txn({ ops: [put('é'.repeat(maxKeyBytes / 2))] })), 'none')
    t.equal((await store.get('é'.repeat(maxKeyBytes / 2)))!.value.byteLength, 0)
    t.equal(await store.get('x'.repeat(5000)), undefined)
  })

  test('a transaction that contradicts itself, or names nothing, is refused whole', async (t, store) => {
    t.equal(await codeOf(store.txn({ ops: [put('a', '1'), put('a', '2')] })), 'bad-request')
    t.equal(await codeOf(store.txn({ ops: [put('a', '1'), { op: 'delete', key: 'a' }] })), 'bad-request')
    t.equal(await codeOf(store.txn({ ops: [{ op: 'delete-prefix', prefix: 'a/' }, put('a/b', '2')] })), 'bad-request')
    t.equal(await codeOf(store.txn({ ops: [put('', 'x')] })), 'bad-request')
    t.equal(await codeOf(store.txn({ compare: [{ from: 'a', to: 'b', notAfter: 1 }], ops: [put('a')], early: true })), 'bad-request')
    t.same((await store.list('')).entries, [])
  })
}

function watches(test: Define): void {
  test('a watch gets every change under its prefix after its revision, in order, in key order within a revision', async (t, store) => {
    await store.txn({ ops: [put('w/old', '0')] })
    const from = store.revision
    await store.txn({ ops: [put('w/b', '1'), put('x', '1'), put('w/a', '1')] })
    const seen = collect(store, 'w/', from)
    await store.txn({ ops: [put('x', '2')] })
    await store.txn({ ops: [{ op: 'delete-prefix', prefix: 'w/' }] })
    await seen.until(2)
    t.same(
      seen.batches.map(batch => ({ ...batch, events: plainEvents(batch.events) })),
      [
        {
          revision: from + 1,
          events: [
            { key: 'w/a', value: '1', createRevision: from + 1, modRevision: from + 1 },
            { key: 'w/b', value: '1', createRevision: from + 1, modRevision: from + 1 },
          ],
        },
        {
          revision: from + 3,
          events: ['w/a', 'w/b', 'w/old'].map(key => ({ key, value: null, createRevision: 0, modRevision: from + 3 })),
        },
      ],
    )
    seen.close()
  })

  test('a watch is not called before watch() returned, nor after close()', async (t, store) => {
    const from = store.revision
    await store.txn({ ops: [put('a')] })
    const seen = collect(store, '', from)
    t.same(seen.batches, [])
    await seen.until(1)
    seen.close()
    await store.txn({ ops: [put('b')] })
    await store.txn({ ops: [put('c')] })
    t.equal(seen.batches.length, 1)
  })

  test('a list and a watch from its revision miss nothing and repeat nothing, while 8 writers write', async (t, store) => {
    const writers = Promise.all(
      Array.from({ length: 8 }, async (_, writer) => {
        for (let i = 0; i < 25; i++) await store.txn({ ops: [put(`k/${writer}/${i}`, String(i))] })
      }),
    )
    await store.txn({ ops: [put('k/start')] })
    const { entries, revision } = await store.list('k/')
    const keys = new Set(entries.map(entry => entry.key))
    const seen = collect(store, 'k/', revision)
    await writers
    await store.txn({ ops: [put('k/end')] })
    while (seen.batches.at(-1)?.events[0]?.key !== 'k/end') await seen.until(seen.batches.length + 1)
    for (const batch of seen.batches) {
      t.ok(batch.revision > revision)
      for (const event of batch.events) {
        t.notOk(keys.has(event.key), `${event.key} comes once`)
        keys.add(event.key)
      }
    }
    t.equal(keys.size, 8 * 25 + 2)
    seen.close()
  })
}

function early(test: Define, { sharesRevisions = false }: EngineTraits): void {
  test('early writes are read as they were written, whatever of them is durable yet, and mix with others in one order', async (t, store) => {
    const seen: string[] = []
    const revisions: number[] = []
    const watch = store.watch('', store.revision, {
      onBatch({ revision, events }) {
        revisions.push(revision)
        for (const { key, value } of events) seen.push(`${key}=${value === null ? '' : text(value)}`)
      },
      onCompacted: () => t.fail('the history is long enough'),
    })
    await store.txn({ ops: [put('a', '0')], early: true })
    const { modRevision } = (await store.get('a'))!
    const written = [
      store.txn({ ops: [put('a', '1'), put('b/x', '1'), put('b/y', '1')], compare: [{ key: 'a', modRevision }], early: true }),
      store.txn({ ops: [put('a', 'lost')], compare: [{ key: 'a', modRevision }], early: true }),
      store.txn({
        ops: [
          { op: 'delete-prefix', prefix: 'b/' },
          { op: 'delete', key: 'b/x' },
          { op: 'delete', key: 'none' },
        ],
        early: true,
      }),
      store.txn({ ops: [{ op: 'delete-prefix', prefix: 'b/' }], early: true }),
      store.txn({ ops: [put('b/x', '2')] }),
      store.txn({ ops: [put('a', '3')], early: true }),
      store.txn({ ops: [put('b/z', '4')] }),
    ]
    const results = await Promise.all(written)
    t.same(
      results.map(({ ok }) => ok),
      [true, false, true, true, true, true, true],
    )
    const at = results.map(({ revision }) => revision - modRevision)
    if (!sharesRevisions) t.same(at, [1, 1, 2, 2, 3, 4, 5])
    watch.close()
    const story = ['a=0', 'a=1', 'b/x=1', 'b/y=1', 'b/x=', 'b/y=', 'b/x=2', 'a=3', 'b/z=4']
    // Only the order of changes to one key is certain if several writes have one revision.
    const ofKeys = (all: string[]) => all.toSorted((x, y) => compareText(x.split('=')[0]!, y.split('=')[0]!))
    if (sharesRevisions) t.same(ofKeys(seen), ofKeys(story))
    else t.same(seen, story)
    t.same(
      revisions,
      revisions.toSorted((x, y) => x - y),
    )
    const { entries, revision } = await store.list('')
    t.equal(revision, store.revision)
    t.same(
      entries.map(({ key, value, ...each }) => [key, text(value), each.createRevision - modRevision, each.modRevision - modRevision]),
      [
        ['a', '3', 0, at[5]],
        ['b/x', '2', at[4], at[4]],
        ['b/z', '4', at[6], at[6]],
      ],
    )
  })

  test('what an early write says is read as soon as it is shown', async (t, store) => {
    await store.txn({ ops: [put('p/gone', 'x'), put('p/b', 'x')], early: true })
    const reads: Promise<unknown>[] = []
    const watch = store.watch('', store.revision, {
      onBatch: () => reads.push(Promise.all([store.get('p/gone'), store.get('p/b'), store.list('p/')])),
      onCompacted: () => t.fail('the history is long enough'),
    })
    await Promise.resolve()
    const { revision } = await store.txn({ ops: [{ op: 'delete', key: 'p/gone' }, put('p/b', 'y'), put('p/a', 'y')], early: true })
    watch.close()
    const [gone, b, list] = (await Promise.all(reads))[0] as [Entry | undefined, Entry, { entries: Entry[]; revision: number }]
    t.equal(gone, undefined)
    t.equal(text(b.value), 'y')
    t.same(list.revision, revision, 'the list has the revision of the write')
    t.same(
      list.entries.map(({ key, value }) => `${key}=${text(value)}`),
      ['p/a=y', 'p/b=y'],
      'it has all changes of the transaction',
    )
  })

  test('an early write takes no lease', async (t, store) => {
    const lease = await store.lease(60_000)
    t.equal(await codeOf(store.txn({ ops: [put('a', '', lease.id)], early: true })), 'bad-request')
  })
}

function leases(test: Define): void {
  test('keys of a lease vanish in one revision when it is revoked, others stay, and it cannot be used again', async (t, store) => {
    const lease = await store.lease(60_000)
    await store.txn({ ops: [put('l/a', '', lease.id), put('l/b', '', lease.id), put('l/c')] })
    t.equal(await lease.renew(), true)
    const from = store.revision
    const seen = collect(store, 'l/', from)
    await lease.revoke()
    await seen.until(1)
    t.same(plainEvents(seen.batches[0]!.events), [
      { key: 'l/a', value: null, createRevision: 0, modRevision: from + 1 },
      { key: 'l/b', value: null, createRevision: 0, modRevision: from + 1 },
    ])
    t.same(
      (await store.list('l/')).entries.map(entry => entry.key),
      ['l/c'],
    )
    t.equal(await lease.renew(), false)
    t.equal(await codeOf(store.txn({ ops: [put('l/d', '', lease.id)] })), 'not-found')
    await lease.revoke()
    seen.close()
  })

  test('a key that is written without its lease, or with another, does not go with the first', async (t, store) => {
    const [first, second] = [await store.lease(60_000), await store.lease(60_000)]
    await store.txn({ ops: [put('a', '', first.id), put('b', '', first.id), put('c', '', first.id)] })
    await store.txn({ ops: [put('a'), put('b', '', second.id)] })
    await first.revoke()
    t.same(
      (await store.list('')).entries.map(entry => entry.key),
      ['a', 'b'],
    )
    await second.revoke()
    t.same(
      (await store.list('')).entries.map(entry => entry.key),
      ['a'],
    )
  })
}

/** Deleted records raise the floor that their value names, and moved ones, too; `t/` has one for each prefix. `by/KEY` names the floor of KEY. */
const rule: FloorRule = {
  raisedBy({ key, before, after }, read) {
    if (!before || key.startsWith('by/') || text(before) === text(after ?? null)) return []
    const other = read(`by/${key}`)
    return [text(before)!, ...(other ? [text(other)!] : [])]
  },
  raisedByPrefix: prefix => (prefix.startsWith('t/') ? [`tree ${prefix}`] : undefined),
}

function floors(test: Define): void {
  /** The floors with their revisions, counted from `start`. */
  const raised = async (store: Store, start: number) =>
    Object.fromEntries((await store.list('floor/')).entries.map(({ key, modRevision }) => [key.slice(6), modRevision - start]))

  for (const early of [false, true]) {
    test(
      `floors are raised in the transaction that takes something away${early ? ', by early writes too' : ''}`,
      async (t, store) => {
        const start = store.revision
        await store.txn({ ops: [put('a', 'one'), put('b', 'two'), put('by/b', 'three'), put('t/1', 'x'), put('t/2', 'y')], early })
        const seen = collect(store, '', store.revision)
        t.same(await raised(store, start), {})
        await store.txn({ ops: [put('a', 'one')], early })
        t.same(await raised(store, start), {}, 'a record that stays where it is raises none')
        await store.txn({ ops: [{ op: 'delete', key: 'none' }, put('a', 'moved')], early })
        t.same(await raised(store, start), { one: 3 })
        await store.txn({ ops: [{ op: 'delete', key: 'b' }], compare: [{ key: 'a', modRevision: 1 }], early })
        t.same(await raised(store, start), { one: 3 }, 'nothing is raised where nothing is written')
        await store.txn({ ops: [{ op: 'delete', key: 'b' }], early })
        t.same(await raised(store, start), { one: 3, two: 4, three: 4 })
        await store.txn({ ops: [{ op: 'delete-prefix', prefix: 't/' }], early })
        await store.txn({ ops: [{ op: 'delete-prefix', prefix: 't/' }, put('c')], early })
        t.same(await raised(store, start), { one: 3, two: 4, three: 4, 'tree t/': 5 })
        await seen.until(5)
        t.same(
          seen.batches[2]!.events.map(({ key, value, modRevision }) => [key, text(value), modRevision - start]),
          [
            ['b', null, 4],
            ['floor/three', '{}', 4],
            ['floor/two', '{}', 4],
          ],
          'and watches see them with the change',
        )
        seen.close()
      },
      rule,
    )
  }

  test(
    'keys that go with their lease raise floors',
    async (t, store) => {
      const start = store.revision
      const lease = await store.lease(60_000)
      await store.txn({ ops: [put('a', 'one', lease.id)] })
      await lease.revoke()
      t.same(await raised(store, start), { one: 2 })
    },
    rule,
  )

  test('a write that continues higher revisions is above them, and so are all later ones', async (t, store) => {
    const start = store.revision
    t.same(await store.txn({ ops: [put('a')], after: start - 1 }), { ok: true, revision: start + 1 })
    t.same(await store.txn({ ops: [put('a')], after: start + 1000 }), { ok: true, revision: start + 1001 })
    t.same(await store.txn({ ops: [put('b')] }), { ok: true, revision: start + 1002 })
    t.equal((await store.get('a'))!.modRevision, start + 1001)
    t.equal(await codeOf(store.txn({ ops: [put('a')], after: 5, early: true })), 'bad-request')
  })
}

type Step = {
  kind: 'txn'
  early: boolean
  compares: [number, boolean][]
  ranges: [number, number, number][]
  ops: [number, number, string][]
}

/** Compares random transactions on a few keys with a plain map. */
function model(test: Define): void {
  const keys = ['a', 'a/', 'a/b', 'a/b/c', 'b', 'é', '\u{1f600}']
  const prefixes = ['', 'a', 'a/', 'b', '\u{1f600}']
  const step: fc.Arbitrary<Step> = fc.record({
    kind: fc.constant('txn' as const),
    compares: fc.array(fc.tuple(fc.nat(keys.length - 1), fc.boolean()), { maxLength: 2 }),
    ranges: fc.array(fc.tuple(fc.nat(keys.length - 1), fc.nat(keys.length - 1), fc.nat(4)), { maxLength: 2 }),
    early: fc.boolean(),
    ops: fc.array(fc.tuple(fc.nat(4), fc.nat(keys.length - 1), fc.string({ maxLength: 4 })), { maxLength: 4 }),
  })
  test('any sequence of transactions leaves what a plain map would hold', async (t, store) => {
    const map = new Map<string, { value: string; modRevision: number }>()
    let revision = store.revision
    const seen = collect(store, '', revision)
    await fc.assert(
      fc.asyncProperty(fc.array(step, { maxLength: 12 }), async steps => {
        for (const { compares, ranges, ops, ...rest } of steps) {
          const early = rest.early && ranges.length === 0
          // `keys` is in byte order.
          const spans = ranges.map(([from, to, back]) => ({ from: keys[from]!, to: keys[to]!, notAfter: Math.max(0, revision - back) }))
          const isUntouched = ranges.every(([from, to], i) =>
            keys.slice(from, to + 1).every(key => (map.get(key)?.modRevision ?? 0) <= spans[i]!.notAfter),
          )
          const compare = [
            ...spans,
            ...compares.map(([key, right]) => ({
              key: keys[key]!,
              modRevision: (map.get(keys[key]!)?.modRevision ?? 0) + (right ? 0 : 1),
            })),
          ]
          const txn = ops.map<Op>(([kind, at, value]) =>
            kind > 1
              ? put(keys[at]!, value)
              : kind === 1
                ? { op: 'delete', key: keys[at]! }
                : { op: 'delete-prefix', prefix: prefixes[at % prefixes.length]! },
          )
          const puts = txn.flatMap(op => (op.op === 'put' ? [op.key] : []))
          const clash =
            new Set(puts).size < puts.length ||
            txn.some(
              op =>
                (op.op === 'delete' && puts.includes(op.key)) || (op.op === 'delete-prefix' && puts.some(key => key.startsWith(op.prefix))),
            )
          if (clash) {
            if ((await codeOf(store.txn({ compare, ops: txn }))) !== 'bad-request') throw new Error('a contradiction was taken')
            continue
          }
          const holds = isUntouched && compares.every(([, right]) => right)
          const next = revision + 1
          let changed = false
          if (holds) {
            for (const op of txn) {
              if (op.op === 'put') map.set(op.key, { value: text(op.value)!, modRevision: next })
              for (const key of op.op === 'delete'
                ? [op.key]
                : op.op === 'delete-prefix'
                  ? [...map.keys()].filter(each => each.startsWith(op.prefix))
                  : []) {
                if (map.delete(key)) changed = true
              }
              changed ||= op.op === 'put'
            }
          }
          if (changed) revision = next
          const result = await store.txn({ compare, ops: txn, early })
          if (result.ok !== holds || result.revision !== revision)
            throw new Error(`answered ${JSON.stringify(result)}, not ${holds} ${revision}`)
        }
        const { entries } = await store.list('')
        const expected = [...map]
          .map(([key, each]) => ({ key, ...each }))
          .sort((a, b) => Buffer.compare(Buffer.from(a.key), Buffer.from(b.key)))
        const found = entries.map(entry => ({ key: entry.key, value: text(entry.value), modRevision: entry.modRevision }))
        if (JSON.stringify(found) !== JSON.stringify(expected.map(({ key, value, modRevision }) => ({ key, value, modRevision })))) {
          throw new Error(`holds ${JSON.stringify(found)}, not ${JSON.stringify(expected)}`)
        }
      }),
      { numRuns: process.env.ISTHMUS_DEEP === '1' ? 2000 : 60 },
    )
    await store.txn({ ops: [put('end')] })
    while (seen.batches.at(-1)?.revision !== store.revision) await seen.until(seen.batches.length + 1)
    const replayed = new Map<string, string>()
    for (const batch of seen.batches) {
      for (const event of batch.events) {
        if (event.value) replayed.set(event.key, text(event.value)!)
        else replayed.delete(event.key)
      }
    }
    map.set('end', { value: '', modRevision: 0 })
    t.same(new Map(replayed), new Map([...map].map(([key, each]) => [key, each.value])), 'and the watch tells the same story')
    seen.close()
  })
}
