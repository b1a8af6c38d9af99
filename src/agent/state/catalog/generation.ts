/**
 * The generation of a cluster's servers. A server that takes over a cluster from a backup begins a new generation, so that client agents,
 * proxies and peers can tell it from the server that it replaced, which may still run. The generation is stored as a number in JSON; 0
 * until the first takeover.
 */
import type { Op, Store } from '../store/store.ts'
import { keys } from './keys.ts'

/** The end of the year 9999. A generation is added to the serial numbers of certificates, which must stay safe integers. */
export const maxGeneration = Date.UTC(10_000)

export async function readGeneration(store: Pick<Store, 'get'>): Promise<number> {
  return generationIn(await store.get(keys.generation()))
}

export function generationIn(record: { value: Uint8Array } | undefined): number {
  const generation: unknown = record && JSON.parse(Buffer.from(record.value).toString())
  return Number.isSafeInteger(generation) ? (generation as number) : 0
}

export function putGeneration(generation: number): Op {
  return { op: 'put', key: keys.generation(), value: Buffer.from(String(generation)) }
}

/** Returns a generation higher than all `former` ones. The current time distinguishes two servers restored from the same backup. */
export function nextGeneration(former: readonly number[], nowMs: number): number {
  return Math.max(nowMs, ...former.map(each => each + 1))
}
