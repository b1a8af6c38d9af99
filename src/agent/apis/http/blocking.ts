/**
 * Blocking queries: a read waits until its result has changed after the index that the client sent. A read names the topics it depends on,
 * so unrelated writes do not wake it. When the wait time is over, the current result is returned.
 */
import { parseDuration } from '../../../lib/duration.ts'
import type { Reading } from '../../state/catalog/tables/tables.ts'
import { badRequest } from './errors.ts'
import type { Call, CommonCall } from './route.ts'

export interface WaitParams {
  /** The client's `?index=`; 0 means that the read does not block. */
  index: number
  waitMs: number
}

export function waitParams({ query, waits }: Pick<CommonCall, 'query' | 'waits'>): WaitParams {
  const wait = query.get('wait')
  const ms = wait === '' ? 0 : parseDuration(wait)
  if (ms === undefined) throw badRequest('Invalid wait time')
  const index = query.get('index')
  if (index !== '' && !/^\d{1,20}$/.test(index)) throw badRequest('Invalid index')
  return { index: Number(index), waitMs: boundedWait(ms, waits) }
}

function boundedWait(ms: number, { defaultMs, maxMs }: Call['waits']): number {
  return ms <= 0 ? defaultMs : Math.min(ms, maxMs)
}

export interface BlockOptions {
  /** Adds up to 1/16 of the wait time at random, as Consul does except for its streaming backend. Default: true. */
  jitter?: boolean
  /**
   * The kind of records in the result. An empty result gets the index of the latest change to any record of this kind, as in Consul. With a
   * smaller index, a client that polls several missing keys in turn would block on each of them.
   */
  kind?: 'kv' | 'config'
  /** Keep waiting if the result is unchanged. For reads whose topics cover more than the result. */
  ignoreUnchanged?: boolean
}

/** Reads at once if the client's index is outdated or missing; otherwise waits for a newer result. */
export async function blockingRead<T>(call: CommonCall, read: () => Reading<T>, options: BlockOptions = {}): Promise<Reading<T>> {
  const { index, waitMs } = waitParams(call)
  const { kind, ignoreUnchanged } = options
  const whole = kind === undefined ? read : () => withIndexOfKind(read(), call.agent.tables.latest(kind))
  let known: string | undefined
  const done = (reading: Reading<T>): boolean => {
    if (index !== 0 && reading.index <= index) {
      if (ignoreUnchanged) known ??= JSON.stringify(reading.value) ?? ''
      return false
    }
    return known === undefined || known !== (JSON.stringify(reading.value) ?? '')
  }
  return blockUntil(call, whole, done, waitMs, options)
}

function withIndexOfKind<T>(reading: Reading<T>, latest: number): Reading<T> {
  const isThere = Array.isArray(reading.value) ? reading.value.length > 0 : reading.value !== undefined
  return isThere ? reading : { ...reading, index: Math.max(reading.index, latest) }
}

/** Repeats the read at every change of its topics, until `done` returns true or the wait time is over. */
export async function blockUntil<T>(
  call: CommonCall,
  read: () => Reading<T>,
  done: (reading: Reading<T>) => boolean,
  waitMs: number,
  options: BlockOptions = {},
): Promise<Reading<T>> {
  const { tables } = call.agent
  const readNow = () => withTokenTopics(call, read())
  let reading = readNow()
  const deadline = performance.now() + waitMs + (options.jitter === false ? 0 : (Math.random() * waitMs) / 16)
  while (!done(reading) && !call.signal.aborted) {
    // The result was read at the current revision, so wait only for later changes, whatever index the client sent.
    const left = deadline - performance.now()
    const changed = left > 0 && (await tables.waitFor(reading.topics, tables.revision, left, call.signal))
    // Permissions may have changed during the wait.
    call.caller.renew()
    reading = readNow()
    if (!changed) return reading
  }
  return reading
}

/** Adds the topics of the token's permissions, because a change of them can change the result. */
function withTokenTopics<T>({ caller, agent }: CommonCall, reading: Reading<T>): Reading<T> {
  const { topics } = caller
  if (topics.length === 0) return reading
  return { ...reading, index: Math.max(reading.index, agent.tables.indexOf(topics)), topics: [...reading.topics, ...topics] }
}

/** Parses `?hash=` and `?wait=` for GET /v1/agent/service/:id. */
export function hashParams({ query, waits }: Pick<CommonCall, 'query' | 'waits'>): { hash: string; waitMs: number } {
  const wait = query.get('wait')
  const ms = wait === '' ? 0 : parseDuration(wait)
  if (ms === undefined) throw badRequest('Invalid wait time')
  return { hash: query.get('hash'), waitMs: boundedWait(ms, waits) }
}
