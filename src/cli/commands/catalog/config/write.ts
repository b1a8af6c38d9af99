/** `isthmus config write`: writes the entries of each partition as a whole. A single file, and an agent of Consul, get Consul's API. */
import { doing, responseOf } from '../../../../api-client/errors.ts'
import { adviceOf, advised, isthmus, withCommands } from '../../../../lib/text/advice.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { listed } from '../../../../lib/text/listed.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { defaultPartition } from '../../../../mesh/names/partition-name.ts'
import { type EntryResult, writeAllLimits, type WriteAllResult } from '../../../../wire/api/config.ts'
import { reportLines } from '../../../../wire/sharing/access-report.ts'
import { printAccess, printWarnings } from '../../../access-report.ts'
import { type AgentCall, say } from '../../../command.ts'
import { warnOfDetached } from '../../../detached-proxies.ts'
import { KnownNames, printNotes } from '../../../known-names.ts'
import { printWarning, withFlags } from '../../../with-flags.ts'
import { checkForm, type FileEntry, isDirectory, labelOf, partitionOfFile, readEntries, refuseDuplicates } from './documents.ts'
import { storedRules, writtenEntryNotes } from './written-entry-notes.ts'

export interface WriteFlags {
  partition?: string
  prune?: boolean
  dryRun?: boolean
  exitCode?: boolean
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
  const { args, context, flags } = call
  if (args.length === 0) throw new UserError('Must provide exactly one positional argument to specify the config entry to write')
  if (flags.prune && !args.some(isDirectory))
    throw new UserError(`--prune deletes every entry that the files lack, so it needs a directory; check the path: ${args.join(', ')}`)
  const entries = await readEntries(args, context)
  if (flags.prune && entries.length === 0)
    throw new UserError('The files have no config entry, so --prune would delete all; check the path')
  const isDryRun = flags.dryRun || flags.exitCode
  if (cas !== undefined && isDryRun) throw new UserError('-cas does not work with --dry-run or --exit-code; leave it out')
  const isSingle = entries.length === 1 && !args.some(isDirectory) && !isDryRun
  if (entries.length === 0) return void context.stderr.write('The input has no config entry: nothing was written\n')
  if (cas !== undefined && !isSingle) throw new UserError('-cas works for one config entry at a time')
  for (const entry of entries) checkForm(entry, !isSingle)
  const batches = await batchesOf(entries, call)
  if (isDryRun) return preview(batches, flags)
  // Each partition has its own transaction, so all are validated before the first is written.
  if (batches.length > 1) for (const batch of batches) await request(batch, true)
  const results: WriteAllResult[] = []
  for (const batch of batches) await withRuleNotes(batch, () => (isSingle ? writeSingly(batch, cas) : writeBatch(batch, results)))
  if (results.some(keepsRoute)) throw new UserError('The other changes are written, but routes that the files lack are still in effect')
}

export function inPartition<Call extends AgentCall>(call: Call, partition: string | undefined): Call {
  return partition === undefined ? call : { ...call, client: call.client.inPartition(partition) }
}

async function batchesOf(entries: readonly FileEntry[], call: WriteCall): Promise<Batch[]> {
  const named = entries.map(each => partitionOfFile(each.document, call.flags))
  // Only the agent knows the partition of a token, which may be one that other entries name.
  const own =
    named.includes(undefined) && named.some(Boolean)
      ? (await request({ call: { ...call, flags: {} }, entries: [] }, true))?.Partition
      : undefined
  return [...Map.groupBy(entries, (_, at) => named[at] ?? own)].map(([partition, some]) => {
    refuseDuplicates(some)
    return { call: inPartition(call, partition), entries: some }
  })
}

/** Returns undefined if the agent lacks the endpoint. */
async function request({ call, entries }: Batch, DryRun: boolean): Promise<WriteAllResult | undefined> {
  const body = { Entries: entries.map(each => each.document), DryRun, Prune: call.flags.prune ?? false }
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

async function preview(batches: readonly Batch[], { exitCode }: WriteFlags): Promise<void> {
  let isDifferent = false
  for (const batch of batches) {
    const { call } = batch
    const result = await request(batch, true)
    if (!result) throw lacksFlag(call, exitCode ? '--exit-code' : '--dry-run')
    if (batches.length > 1) say(call.context, `Partition ${result.Partition}:`)
    const changed = changedIn(result)
    for (const { Kind, Name, Action, Diff } of changed)
      say(call.context, [`Would ${Action} ${Kind}/${Name}`, ...Diff.map(line => `  ${line}`)].map(line => visible(line)).join('\n'))
    for (const line of result.Access ? reportLines(result.Access, undefined, 'Calls would be') : [])
      say(call.context, withFlags(adviceOf(line), call))
    printKept(call, result, !exitCode)
    printResultWarnings(call, result)
    const steps = result.Steps > 1 ? `, in ${result.Steps} steps` : ''
    const drift = keepsRoute(result) ? ', and the write would fail because a route stays' : ''
    say(call.context, `Dry run: ${changed.length} of ${result.Entries.length} entries would change${steps}${drift}.`)
    isDifferent ||= changed.length > 0 || keepsRoute(result)
  }
  if (exitCode && isDifferent) throw new UserError('', 2)
}

function lacksFlag({ client }: WriteCall, flag: string): UserError {
  return new UserError(`${client.address} does not support ${flag}, which needs an agent of isthmus. Nothing was changed`)
}

/** Returns the labels of the changed entries, and adds the agent's response to `results`. */
async function writeBatch(batch: Batch, results: WriteAllResult[]): Promise<string[]> {
  const { call } = batch
  const result = await request(batch, false)
  if (!result) {
    if (call.flags.prune) throw lacksFlag(call, '--prune')
    printNotes(call.context, ['this agent cannot write several entries as a whole, so they are written one by one'])
    return writeSingly(batch, undefined)
  }
  results.push(result)
  const changed = changedIn(result)
  for (const { Kind, Name, Action } of changed)
    say(call.context, visible(`Config entry ${Action === 'delete' ? 'deleted' : 'written'}: ${Kind}/${Name}`))
  const unchanged = result.Entries.length - changed.length
  if (unchanged > 0) say(call.context, `Config entries unchanged: ${unchanged}`)
  printKept(call, result)
  if (result.Steps > 1) printNotes(call.context, [`the change exceeds one transaction, and was written in ${result.Steps} steps`])
  printResultWarnings(call, result)
  if (result.Access) printAccess(call, [result.Access])
  return changed.map(({ Kind, Name }) => `${Kind}/${Name}`)
}

function changedIn({ Entries }: WriteAllResult): EntryResult[] {
  return Entries.filter(each => each.Action !== 'none')
}

function keepsRoute({ Kept }: WriteAllResult): boolean {
  return Kept.some(each => each.IsDrift)
}

/** Without `explainsAll`, the entries that are no drift share one line, so that they do not hide the others in the log of each CI run. */
function printKept(call: WriteCall, { Kept, Partition }: WriteAllResult, explainsAll = false): void {
  const partition = Partition === defaultPartition ? [] : ['--partition', Partition]
  const sayDeletion = (text: string, kind: string, name: string) =>
    say(call.context, withFlags(advised`${text}: ${isthmus`config delete --kind ${kind} --name ${name} ${partition}`}`, call))
  for (const { Kind, Name, Reason, IsDrift } of Kept) {
    if (IsDrift || explainsAll) say(call.context, visible(`Not pruned: ${Kind}/${Name}: ${Reason}`))
    if (IsDrift) sayDeletion('  Restore its file. To delete it anyway, once no other entry needs it', Kind, Name)
  }
  const others = Kept.flatMap(({ Kind, Name, IsDrift }) => (IsDrift ? [] : `${Kind}/${Name}`))
  if (others.length === 0) return
  if (explainsAll) sayDeletion('To delete such an entry', 'KIND', 'NAME')
  else say(call.context, visible(`Not pruned, and no drift: ${listed(others, 3)}; --dry-run says why`))
}

function printResultWarnings(call: WriteCall, { Entries, Warnings, Commands }: WriteAllResult): void {
  for (const { Kind, Name, Warnings: own } of Entries)
    for (const text of own) call.context.stderr.write(`${withFlags(withCommands(visible(`${Kind}/${Name}: ${text}`), Commands), call)}\n`)
  printWarnings(call, Warnings, Commands)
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
  printWarning(answer, label, { context, sameAgent })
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
