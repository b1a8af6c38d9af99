/**
 * The child process of damage.test.ts, which a signal from LMDB may end. It builds a store in argv[2], and damages a copy of it for each seed from
 * argv[3] up to argv[4]. For each it prints a line of JSON: the kind of damage, and `refused`, `harmless` or what went wrong.
 */
import { cpSync, readFileSync, rmSync, writeFileSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { openClusterStore } from '../../../../src/agent/state/catalog/open-cluster-store.ts'
import { reserveLimits } from '../../../../src/agent/state/store/reserve.ts'
import type { Op, Store } from '../../../../src/agent/state/store/store.ts'
import { messageOf } from '../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../src/lib/log.ts'

const [root, from, to] = [process.argv[2]!, Number(process.argv[3]), Number(process.argv[4])]
const [original, copy] = [join(root, 'original'), join(root, 'copy')]
const fileOf = (dir: string) => join(dir, 'store', 'data.mdb')
const open = (dir: string) => openClusterStore({ dir, logger: silentLogger() })

/** Returns integers below a limit. */
type Random = (below: number) => number

function randomOf(seed: number): Random {
  let state = seed
  return below => {
    state = (state + 0x9e3779b9) | 0
    let mixed = Math.imul(state ^ (state >>> 16), 0x21f0aaad)
    mixed = Math.imul(mixed ^ (mixed >>> 15), 0x735a2d97)
    return ((mixed ^ (mixed >>> 15)) >>> 0) % below
  }
}

/** Small and large values, secrets, leases and deletions, so that the file has every kind of page. */
async function change(store: Store, random: Random, rounds: number): Promise<void> {
  const { id } = await store.lease(3_600_000)
  for (let round = 0; round < rounds; round += 1) {
    const names = new Set(Array.from({ length: 40 }, () => `${['kv', 'config/a', 'ca-key'][random(3)]}/name-${random(200)}`))
    const ops = [...names].map((key): Op => {
      if (random(6) === 0) return { op: 'delete', key }
      const value = Buffer.from(JSON.stringify(`${round} `.repeat(random(30) === 0 ? 3000 : random(40))))
      return { op: 'put', key, value, ...(random(20) === 0 && { lease: id }) }
    })
    await store.txn({ ops })
  }
}

async function contents(store: Store) {
  const { entries, revision } = await store.list('')
  return { revision, entries, found: await Promise.all(entries.map(({ key }) => store.get(key))) }
}

// Corruptions of the unused reserve would be harmless.
reserveLimits.bytes = 0
const store = await open(original)
const earlier: Buffer[] = []
for (let stage = 0; stage < 6; stage += 1) {
  earlier.push(readFileSync(fileOf(original)))
  await change(store, randomOf(-stage), 5)
}
const written = await contents(store)
await store.close()
const intact = readFileSync(fileOf(original))
const pageSize = intact.readUInt32LE(48)
const pageOf = (file: Buffer, number: number) => file.subarray(number * pageSize, (number + 1) * pageSize)
const anyPage = (random: Random) => random(intact.length / pageSize)
const newerMeta = intact.readBigUInt64LE(152) > intact.readBigUInt64LE(pageSize + 152) ? 0 : 1
const flip = (file: Buffer, at: number, random: Random) => void (file[at]! ^= 1 << random(8))

/** Each changes the file in place, or returns another one. */
const damages: Record<string, (file: Buffer, random: Random) => Buffer | undefined> = {
  'flipped bit': (file, random) => flip(file, random(file.length), random),
  'flipped bit in a page header': (file, random) => flip(file, anyPage(random) * pageSize + random(40), random),
  'flipped bit in a meta page': (file, random) => flip(file, random(2) * pageSize + random(168), random),
  'flipped bit in a key or its node'(file, random) {
    const at = file.indexOf(`/name-${random(200)}`, random(file.length))
    flip(file, (at < 0 ? file.indexOf('/name-') : at) - 16 + random(24), random)
  },
  'zeroed page': (file, random) => void pageOf(file, anyPage(random)).fill(0),
  'random sector'(file, random) {
    const start = random(file.length / 512) * 512
    for (let at = start; at < start + 512; at += 1) file[at] = random(256)
  },
  'misdirected write': (file, random) => void pageOf(intact, anyPage(random)).copy(pageOf(file, anyPage(random))),
  'lost write'(file, random) {
    const number = anyPage(random)
    pageOf(earlier[random(earlier.length)]!, number).copy(pageOf(file, number))
  },
  'earlier meta page or file': (file, random) =>
    random(2) === 0 ? earlier[random(earlier.length)] : void pageOf(earlier.at(-1)!, newerMeta).copy(pageOf(file, newerMeta)),
  truncation: (file, random) => file.subarray(0, [0, random(file.length), file.length - 1 - random(8 * pageSize)][random(3)]),
}

async function outcomeOf(random: Random): Promise<string> {
  let store: Store | undefined
  try {
    store = await open(copy)
    if (!isDeepStrictEqual(await contents(store), written)) return 'served other data'
  } catch (error) {
    await store?.close()
    const message = messageOf(error)
    return message.startsWith(`the store in ${copy} is damaged: `) && message.includes('--restore-snapshot') ? 'refused' : message
  }
  // Damage to the free list or to page headers shows only in writes.
  await change(store, random, 4)
  const changed = await contents(store)
  await store.close()
  store = await open(copy)
  const isKept = isDeepStrictEqual(await contents(store), changed)
  await store.close()
  return isKept ? 'harmless' : 'lost writes'
}

for (let seed = from; seed < to; seed += 1) {
  const random = randomOf(seed)
  const [kind, damage] = Object.entries(damages)[seed % Object.keys(damages).length]!
  const file = Buffer.from(intact)
  rmSync(copy, { recursive: true, force: true })
  cpSync(original, copy, { recursive: true })
  writeFileSync(fileOf(copy), damage(file, random) ?? file)
  writeSync(1, `${JSON.stringify({ seed, kind, outcome: await outcomeOf(random).catch(messageOf) })}\n`)
}
