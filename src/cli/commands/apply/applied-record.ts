/**
 * Records what the file of a host has listed. A share or port that is in the record but not in the cluster was revoked, and the file must
 * not bring it back. The agent stores the record, so that a backup holds it together with the shares.
 */
import type { AgentClient } from '../../../api-client/client.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { Applied, type AppliedEntry, appliedPath } from '../../../mesh/records/applied-files.ts'
import { poll } from '../../poll.ts'

/** A run that has not written for this long counts as dead. */
const leaseMs = 60_000

export const shareKey = (app: string, caller: string) => `${app} ${caller}`

export function partsOfShareKey(key: string): { app: string; caller: string; peer: string } {
  const [app = '', caller = ''] = key.split(' ')
  return { app, caller, peer: caller.split('@')[1]! }
}

async function readEntries(client: AgentClient): Promise<AppliedEntry[]> {
  const { status, body } = await client.call('GET', appliedPath, {}, [404])
  if (status === 404) throw new UserError('The agent runs an earlier release. Upgrade it; on a host of "isthmus up", repeat that command.')
  return client.parse(body) as AppliedEntry[]
}

/** Returns the records of the present hosts, or none if they cannot be read. */
export async function appliedRecords(client: AgentClient): Promise<Applied[]> {
  return (await readEntries(client).catch(() => [])).flatMap(each => (each.isRemoved ? [] : each.applied))
}

export interface OpenRecord {
  node: string
  applied: Applied
  /** The records of the other hosts, removed ones included, from a moment at which none of them was applying its file. */
  others: AppliedEntry[]
  save(): Promise<void>
  /** Saves only if the lease needs that. */
  renew(): Promise<void>
}

/** Runs `work` while no other process applies the file of this host, and then saves the record. A dry run saves nothing. */
export async function withRecord<T>(client: AgentClient, isDryRun: boolean, work: (record: OpenRecord) => Promise<T>): Promise<T> {
  const node = (await client.json<{ Config: { NodeName: string } }>('GET', '/v1/agent/self')).Config.NodeName
  const read = async () => {
    const entries = await readEntries(client)
    const own = entries.find(each => isSameName(each.node, node)) ?? { applied: Applied.parse({}), index: 0 }
    return { ...own, others: entries.filter(each => each !== own) }
  }
  let { applied, index, others } = await read()
  if (isDryRun) return work({ node, applied, others, save: async () => {}, renew: async () => {} })
  const write = async (leaseEndMs: number) => {
    applied.leaseEndMs = leaseEndMs
    const response = await client.call('PUT', appliedPath, { body: { node, applied, index } }, [409])
    if (response.status === 409) return false
    index = client.parse(response.body) as number
    return true
  }
  const acquire = async () => {
    ;({ applied, index, others } = await read())
    // Another host's run records an item before it opens it, which would look like a revocation.
    const leases = [applied, ...others.map(each => each.applied)].map(each => each.leaseEndMs - Date.now())
    return leases.every(leftMs => leftMs <= 0 || leftMs > leaseMs) && write(Date.now() + leaseMs)
  }
  const busy = new UserError('Another process applies the file. Repeat this command.')
  if (!(await poll(acquire, leaseMs + 5000))) throw busy
  const save = async (leaseEndMs = Date.now() + leaseMs) => {
    if (!(await write(leaseEndMs))) throw busy
  }
  const renew = async () => (applied.leaseEndMs - Date.now() < leaseMs * 0.9 ? save() : undefined)
  return work({ node, applied, others, save, renew }).finally(() => save(0))
}

/** Copies what other hosts have applied of these items, so that a second file neither restores a revoked item nor extends its expiry. */
export function adoptFromOtherHosts({ applied, others }: OpenRecord, shareKeys: string[], targets: string[]): void {
  for (const { applied: other, index, isRemoved } of others) {
    // Nobody edits the file of a removed host. Its items are copied only once, so that removing and listing one again restores it.
    const adopts = (key: string) => {
      if (applied.inherited?.includes(`${index} ${key}`)) return false
      if (isRemoved) (applied.inherited ??= []).push(`${index} ${key}`)
      return true
    }
    for (const key of shareKeys) if (other.shares[key] && adopts(key)) applied.shares[key] ??= other.shares[key]
    // Empty flags differ from those of any file, so this host still opens its own port.
    for (const target of targets) if (target in other.ports && adopts(target)) applied.ports[target] ??= ''
  }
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
    ({ file }) =>
      `${file} lists this share, and its terms replace these whenever it is applied, with "up --apply" also at each start; make lasting changes there`,
  )
}
