/**
 * Records what the file of a host has listed. A share or port that is in the record but not in the cluster was revoked, and the file must
 * not bring it back. The record is a KV entry, so that a backup holds it together with the shares.
 */
import * as z from 'zod'
import type { AgentClient } from '../../../api-client/client.ts'
import { UserError } from '../../../lib/user-error.ts'
import { poll } from '../../poll.ts'

const prefix = 'isthmus/apply/'
/** A run that has not written for this long counts as dead. */
const leaseMs = 60_000

const Applied = z.looseObject({
  file: z.string().default(''),
  /** By app: the digest of its address, and the optional keys that the file has set. */
  apps: z.record(z.string(), z.object({ digest: z.string(), keys: z.array(z.string()) })).default({}),
  /** By `shareKey`: the terms as flags of `isthmus share`, the `for` with which the expiry was set, and the resulting `storedTerms`. */
  shares: z.record(z.string(), z.object({ flags: z.string(), ttl: z.string().optional(), stored: z.string().optional() })).default({}),
  /** By `SERVICE@PEER`: the flags of `isthmus import`. */
  ports: z.record(z.string(), z.string()).default({}),
  failures: z.array(z.string()).default([]),
  /** The items that wait for a partner, or for an app's name to resolve. */
  waiting: z.array(z.string()).default([]),
  leaseEndMs: z.number().default(0),
})
export type Applied = z.infer<typeof Applied>

export const shareKey = (app: string, caller: string) => `${app} ${caller}`

export function partsOfShareKey(key: string): { app: string; caller: string; peer: string } {
  const [app = '', caller = ''] = key.split(' ')
  return { app, caller, peer: caller.split('@')[1]! }
}

async function readEntries(client: AgentClient, node?: string): Promise<{ applied: Applied; index: number }[]> {
  const query = node === undefined ? { recurse: 'true' } : {}
  const { status, body } = await client.call('GET', `/v1/kv/${prefix}${encodeURIComponent(node ?? '')}`, { query }, [404])
  const entries = status === 404 ? [] : (client.parse(body) as { Value: string; ModifyIndex: number }[])
  return entries.map(each => ({
    applied: Applied.parse(JSON.parse(Buffer.from(each.Value, 'base64').toString())),
    index: each.ModifyIndex,
  }))
}

/** Returns the records of all hosts, or none if the token may not read keys. */
export async function appliedRecords(client: AgentClient): Promise<Applied[]> {
  return (await readEntries(client).catch(() => [])).map(each => each.applied)
}

export interface OpenRecord {
  node: string
  applied: Applied
  save(): Promise<void>
  /** Saves only if the lease needs that. */
  renew(): Promise<void>
}

/** Runs `work` while no other process applies the file of this host, and then saves the record. A dry run saves nothing. */
export async function withRecord<T>(client: AgentClient, isDryRun: boolean, work: (record: OpenRecord) => Promise<T>): Promise<T> {
  const node = (await client.json<{ Config: { NodeName: string } }>('GET', '/v1/agent/self')).Config.NodeName
  const read = async () => (await readEntries(client, node))[0] ?? { applied: Applied.parse({}), index: 0 }
  let { applied, index } = await read()
  if (isDryRun) return work({ node, applied, save: async () => {}, renew: async () => {} })
  const write = async (leaseEndMs: number) => {
    applied.leaseEndMs = leaseEndMs
    const Value = Buffer.from(JSON.stringify(applied)).toString('base64')
    const body = [{ KV: { Verb: 'cas', Key: prefix + node, Value, Index: index } }]
    const response = await client.call('PUT', '/v1/txn', { body }, [409])
    if (response.status === 409) return false
    index = (client.parse(response.body) as { Results: [{ KV: { ModifyIndex: number } }] }).Results[0].KV.ModifyIndex
    return true
  }
  const acquire = async () => {
    ;({ applied, index } = await read())
    const leftMs = applied.leaseEndMs - Date.now()
    return (leftMs <= 0 || leftMs > leaseMs) && write(Date.now() + leaseMs)
  }
  const busy = new UserError(`Another process applies the file, or the token may not write the key ${prefix}${node}. Repeat this command.`)
  if (!(await poll(acquire, leaseMs + 5000))) throw busy
  const save = async (leaseEndMs = Date.now() + leaseMs) => {
    if (!(await write(leaseEndMs))) throw busy
  }
  const renew = async () => (applied.leaseEndMs - Date.now() < leaseMs * 0.9 ? save() : undefined)
  return work({ node, applied, save, renew }).finally(() => save(0))
}

/** Replaces the results of the last run. */
export function recordFailures(client: AgentClient, file: string, failures: string[]): Promise<void> {
  return withRecord(client, false, async ({ applied }) => void Object.assign(applied, { file, failures, waiting: [] }))
}

/** Returns notes for the shares of a command that a file lists, too. */
export async function listedShareNotes(client: AgentClient, services: readonly string[], callers: readonly string[]): Promise<string[]> {
  const keys = services.flatMap(service => callers.map(caller => shareKey(service, caller)))
  const records = (await appliedRecords(client)).filter(({ shares }) => keys.some(key => key in shares))
  return records.map(
    ({ file }) => `${file} lists this share, and its terms replace these whenever it is applied; make lasting changes there`,
  )
}
