/** `isthmus config write`: writes the entries of each partition as a whole. A single file, and an agent of Consul, get Consul's API. */
import { warnOf } from '../../../../api-client/client.ts'
import { doing, responseOf } from '../../../../api-client/errors.ts'
import { withCommands } from '../../../../lib/text/advice.ts'
import { readCommandsHeader } from '../../../../lib/text/commands-header.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { writeAllLimits, type WriteAllResult } from '../../../../wire/api/config.ts'
import { printAccess, printWarnings } from '../../../access-report.ts'
import { type AgentCall, say } from '../../../command.ts'
import { warnOfDetached } from '../../../detached-proxies.ts'
import { KnownNames, printNotes } from '../../../known-names.ts'
import { withFlags } from '../../../with-flags.ts'
import { checkForm, type FileEntry, isDirectory, labelOf, partitionOfFile, readEntries, refuseDuplicates } from './documents.ts'
import { storedRules, writtenEntryNotes } from './written-entry-notes.ts'

export interface WriteFlags {
  partition?: string
}

type WriteCall = AgentCall<WriteFlags>

/** The entries of one partition. */
interface Batch {
  call: WriteCall
  entries: FileEntry[]
}

/** A large change is validated and written in one request. */
const timeoutMs = 10 * 60_000

export async function writeEntries(call: WriteCall, cas: number | undefined): Promise<void> {
  const { args, context } = call
  if (args.length === 0) throw new UserError('Must provide exactly one positional argument to specify the config entry to write')
  const entries = await readEntries(args, context)
  const isSingle = entries.length === 1 && !args.some(isDirectory)
  if (entries.length === 0) return void context.stderr.write('The input has no config entry: nothing was written\n')
  if (cas !== undefined && !isSingle) throw new UserError('-cas works for one config entry at a time')
  for (const entry of entries) checkForm(entry, !isSingle)
  const batches = await batchesOf(entries, call)
  for (const batch of batches) await withRuleNotes(batch, () => (isSingle ? writeSingly(batch, cas) : writeBatch(batch)))
}

export function inPartition<Call extends AgentCall>(call: Call, partition: string | undefined): Call {
  return partition === undefined ? call : { ...call, client: call.client.inPartition(partition) }
}

async function batchesOf(entries: readonly FileEntry[], call: WriteCall): Promise<Batch[]> {
  const named = entries.map(each => partitionOfFile(each.document, call.flags))
  // Only the agent knows the partition of a token, which may be one that other entries name.
  const own = named.includes(undefined) && named.some(Boolean) ? (await request({ call, entries: [] }))?.Partition : undefined
  return [...Map.groupBy(entries, (_, at) => named[at] ?? own)].map(([partition, some]) => {
    refuseDuplicates(some)
    return { call: inPartition(call, partition), entries: some }
  })
}

/** Returns undefined if the agent lacks the endpoint. */
async function request({ call, entries }: Batch): Promise<WriteAllResult | undefined> {
  const body = { Entries: entries.map(each => each.document) }
  if (Buffer.byteLength(JSON.stringify(body)) > writeAllLimits.bytes)
    throw new UserError(`The config entries exceed ${writeAllLimits.bytes / 2 ** 20} MiB; write them in several commands`)
  try {
    return await doing('writing the config entries', call.client.json('PUT', '/v1/isthmus/config', { body, timeoutMs }))
  } catch (error) {
    const response = responseOf(error)
    if (response?.status === 404 && response.body === undefined) return undefined
    throw error
  }
}

/** Returns the labels of the changed entries. */
async function writeBatch(batch: Batch): Promise<string[]> {
  const result = await request(batch)
  if (result) return printResult(batch.call, result)
  printNotes(batch.call.context, ['this agent cannot write several entries as a whole, so they are written one by one'])
  return writeSingly(batch, undefined)
}

function printResult(call: WriteCall, result: WriteAllResult): string[] {
  const { context } = call
  const { Entries, Steps, Access, Commands } = result
  const changed: string[] = []
  for (const { Kind, Name, Action, Warnings } of Entries) {
    const label = `${Kind}/${Name}`
    for (const text of Warnings) context.stderr.write(`${visible(label)}: ${withFlags(withCommands(visible(text), Commands), call)}\n`)
    if (Action === 'none') continue
    changed.push(label)
    say(context, `Config entry ${Action === 'delete' ? 'deleted' : 'written'}: ${visible(label)}`)
  }
  const unchanged = Entries.length - changed.length
  if (unchanged > 0) say(context, `Config entries unchanged: ${unchanged}`)
  if (Steps > 1) printNotes(context, [`the change exceeds one transaction, and was written in ${Steps} steps`])
  printWarnings(call, result.Warnings, Commands)
  if (Access) printAccess(call, [Access])
  return changed
}

/** An entry may depend on a later one, so a refused entry is tried again as long as others succeed. Returns the labels of the entries. */
async function writeSingly({ call, entries }: Batch, cas: number | undefined): Promise<string[]> {
  for (let waiting = entries; waiting.length > 0;) {
    const refused = new Map<FileEntry, unknown>()
    for (const entry of waiting) {
      await writeEntry(call, entry, cas).catch((error: unknown) => {
        if (responseOf(error)?.status !== 500) throw error
        refused.set(entry, error)
      })
    }
    if (refused.size === waiting.length) throw refused.get(waiting[0]!)
    waiting = [...refused.keys()]
  }
  return entries.map(each => labelOf(each.document))
}

async function writeEntry({ client, context, sameAgent }: WriteCall, { document }: FileEntry, cas: number | undefined): Promise<void> {
  const label = labelOf(document)
  const answer = await doing(`writing config entry ${label}`, client.call('PUT', '/v1/config', { query: { cas }, body: document }))
  if (!client.parse(answer.body)) throw new UserError(`Config entry not updated: ${label}`)
  warnOf(answer, label, context, note => withFlags(withCommands(note, readCommandsHeader(answer.headers)), { sameAgent }))
  say(context, `Config entry written: ${label}`)
}

/** Runs `write`, which returns the labels of the changed entries, and then prints the notes about their intentions and exports. */
async function withRuleNotes({ call, entries }: Batch, write: () => Promise<string[]>): Promise<void> {
  const { client, context } = call
  const before = await storedRules(
    client,
    entries.map(each => labelOf(each.document)),
  )
  const changed = await write()
  const known = new KnownNames(client)
  const notes: string[] = []
  for (const [label, after] of await storedRules(client, changed))
    notes.push(...(await writtenEntryNotes(label, before.get(label) ?? [], after, known)))
  printNotes(context, [...new Set(notes)])
  const guarded = changed.flatMap(label => /^service-intentions\/(.*)/s.exec(label)?.[1] ?? [])
  if (guarded.length > 0) await warnOfDetached(call, guarded)
}
