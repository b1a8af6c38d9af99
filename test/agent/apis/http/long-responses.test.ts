// Long lists and backups leave turns of the event loop to other work, and still show one revision.
import { buffer } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { putRecord } from '../../../../src/agent/state/catalog/commit.ts'
import { EncodedJson, jsonChunks, LazyList } from '../../../../src/agent/apis/http/json-text.ts'
import { batches } from '../../../../src/agent/state/store/batches.ts'
import { SortedKeys } from '../../../../src/agent/lib/sorted-keys.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import * as fc from '../../../support/fast-check.ts'

const names = Array.from({ length: 8000 }, (_, i) => `app/${i}`).sort()

async function largeStore(t: Test) {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  const puts = names.map(name => putRecord(`kv/${name}`, { value: btoa('x'.repeat(100)), flags: '18446744073709551615', lockIndex: 0 }))
  for (const ops of batches(puts, 2000)) await agent.store.txn({ ops })
  return agent
}

// Each reading of the clock advances it, which limits the items of a slice however fast the host is.
const now = performance.now.bind(performance)
let aheadMs = 0
performance.now = () => now() + (aheadMs += 0.02)

/** The most records that were parsed or encoded in one turn of the event loop. */
async function mostPerTurn(work: () => Promise<unknown>): Promise<number> {
  const { parse, stringify } = JSON
  let [count, most] = [0, 0]
  const counted =
    (method: (...args: never[]) => unknown) =>
    (...args: never[]) => {
      count += Array.isArray(args[0]) ? (args[0] as unknown[]).length : 1
      most = Math.max(most, count)
      return method(...args)
    }
  let turn = setImmediate(function reset() {
    count = 0
    turn = setImmediate(reset)
  })
  Object.assign(JSON, { parse: counted(parse), stringify: counted(stringify) })
  await work().finally(() => {
    Object.assign(JSON, { parse, stringify })
    clearImmediate(turn)
  })
  return most
}

t.test('lists, backups and restores never handle all records in one turn', async t => {
  const { url } = await largeStore(t)
  const ask = async (path: string, init?: RequestInit) => {
    let body: Buffer = Buffer.alloc(0)
    const most = await mostPerTurn(async () => (body = await buffer((await fetch(`${url}/v1/${path}`, init)).body!)))
    t.ok(most > 10 && most < names.length / 2, `${path}: ${most} records`)
    return body
  }
  const plain = String(await ask('kv/?recurse', { headers: { 'Accept-Encoding': 'identity' } }))
  t.equal((JSON.parse(plain) as { Key: string }[]).map(each => each.Key).join(), names.join())
  t.equal(plain.split('"Flags":18446744073709551615,').length - 1, names.length)
  t.ok(String(await ask('kv/?recurse&pretty')).replaceAll(/\s/g, '') === plain)
  await ask('txn', { method: 'PUT', body: '[{"KV":{"Verb":"get-tree","Key":"app/"}}]' })
  t.equal(String(await ask('snapshot', { method: 'PUT', body: await ask('snapshot') })), '')
})

t.test('a scan of the store sees no later write, and closing waits for it', async t => {
  const { store } = await largeStore(t)
  const listing = store.list('kv/')
  await store.txn({ ops: [{ op: 'delete', key: `kv/${names.at(-1)!}` }] })
  t.equal((await listing).entries.length, names.length)
  const [{ entries }] = await Promise.all([store.list('kv/'), store.close()])
  t.equal(entries.length, names.length - 1)
})

t.test('lazy lists are written as JSON.stringify writes arrays and objects', async () => {
  const property = fc.property(fc.array(fc.jsonValue()), fc.boolean(), (items, pretty) => {
    const pairs = items.map((each, i) => [`"${i}`, each] as const)
    const map = new LazyList(
      pairs,
      pair => new EncodedJson(JSON.stringify(pair[1])),
      pair => pair[0],
    )
    const text = String(jsonChunks({ list: new LazyList(items, item => item), absent: undefined, map, items }, pretty).next().value)
    return text === JSON.stringify({ list: items, map: Object.fromEntries(pairs), items }, undefined, pretty ? 4 : 0) + (pretty ? '\n' : '')
  })
  await fc.assert(property, { seed: 1 })
})

t.test('the keys under a prefix may span blocks', async t => {
  const keys = new SortedKeys()
  for (const name of names.toReversed()) keys.add(name)
  for (const prefix of ['', 'a', 'aa', 'b', 'app/1', 'app/45', 'app/999'])
    t.equal(keys.under(prefix).join(), names.filter(name => name.startsWith(prefix)).join())
})
