/** `isthmus whatif`: shows which calls would get a different result if config entries were written or deleted. */
import type { Command } from 'commander'
import { UserError } from '../../../lib/user-error.ts'
import { isConfigEntryKind, type ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { restrictionWarnings } from '../../../mesh/validation/restrictions.ts'
import type { EntryName, EntrySet } from '../../../mesh/validation/entry-set.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { boundaryLimits, otherService, type CaseScope } from '../../../mesh/explain/boundary-cases.ts'
import { importCalls } from '../../../mesh/explain/import-cases.ts'
import { affectedNames, gapsOf, requestText, whatIf, type ChangedCase, type WhatIf } from '../../../mesh/explain/what-if.ts'
import { routingText, type Outcome } from '../../../mesh/explain/outcome.ts'
import { shown } from '../../../mesh/names/service-name.ts'
import { agentEntries, entryOf, gatewayEntries, readInstances, registeredServices } from '../../agent-entries.ts'
import { agentCommand, checkFormat, say, withFormat } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { field } from '../../../lib/text/field.ts'
import { isObject } from '../../../lib/shape.ts'
import { runInSlices } from '../../../lib/time/slices.ts'
import { partitionOfEntry } from '../../../mesh/config/entry-partition.ts'
import { type FileEntry, readEntries, refuseDuplicates } from '../catalog/config/documents.ts'
import { previewWrite } from '../../../mesh/access/preview-write.ts'
import { changedEnds, emptyTargetNotes } from '../../../mesh/explain/empty-targets.ts'

const maxPrinted = 100
const maxListedPairs = 10_000
const indexFields = new Set(['createIndex', 'modifyIndex'])

export function registerWhatif(program: Command, context: CliContext): void {
  const what = 'Show which calls would get a different result if config entries were written or deleted'
  const command = agentCommand<{ format: string }>(program, 'whatif', what, context, async ({ args, client: given, flags }) => {
    const format = checkFormat(flags.format)
    const name = args.join(', ')
    if (args.length === 0) throw new UserError('Missing the file with the change: isthmus whatif FILE')
    const files = await readEntries(args, context)
    const partition = partitionIn(files, given.partition, name)
    refuseDuplicates(files.filter(each => field(each.document, 'kind') !== undefined))
    const client = partition === undefined ? given : given.inPartition(partition)
    const changes = files.map(({ document, file }) => changeOf(document, file, partition))
    const [write, remove] = [changes.flatMap(each => each.write), changes.flatMap(each => each.remove)]
    const { entries: stored, context: cluster, services, lacksRevocations } = await agentEntries(client, await gatewayEntries(client))
    const entries = stored.inPartition(partition)
    const { after, notes } = previewWrite(entries, { write, remove, datacenter: cluster.datacenter })
    const needsMesh = [entries, after].some(set => set.all('terminating-gateway').length + set.all('ingress-gateway').length > 0)
    const registered = needsMesh ? await registeredServices(client) : undefined
    const scope = scopeOf(entries, after, services)
    const found = await runInSlices(whatIf(entries, after, services, { ...cluster, registered }, scope))
    if (client.wasFiltered) found.gaps.push('incomplete: services and config entries that this token may not read were left out')
    if (lacksRevocations) notes.push('revocations were ignored, because this token lacks mesh:read or peering:read')
    const ends = await runInSlices(changedEnds([entries, after], scope.names, cluster.datacenter))
    const empty = emptyTargetNotes(ends, await readInstances(client, ends))
    const warnings = [...notes, ...restrictionWarnings(entries, after), ...empty]
    const isInconclusive = found.changed.length === 0 && gapsOf(found).length > 0
    if (format === 'json') {
      if (!isInconclusive) say(context, JSON.stringify(found.changed.map(changeView)))
      for (const warning of [...gapsOf(found), ...warnings]) context.stderr.write(`Warning: ${warning}\n`)
    } else say(context, [changeText(found), ...warnings].join('\n'))
    if (found.cut)
      throw new UserError(
        'The result is incomplete, so other calls may change too. Preview a smaller change, or use "config write --dry-run".',
      )
    if (isInconclusive) throw new UserError('The result is incomplete, so calls that were not tested may change.')
  })
  withFormat(command).argument(
    '[files...]',
    'files or directories of config entries, or a file with write: [ENTRY...] and delete: [{Kind, Name}...]; - for standard input',
  )
}

/** Tests only the services that the differing entries affect. */
function scopeOf(before: EntrySet, after: EntrySet, services: readonly string[]): CaseScope {
  const all = [before, after].flatMap(set => Array.from(set.entries(), entry => ({ kind: entry.kind, name: configEntryName(entry) })))
  const differing = all.filter(({ kind, name }) => !isSameJson(before.get(kind, name), after.get(kind, name), indexFields))
  const names = affectedNames(before, after, differing)
  // One placeholder stands for all callers that no rule names. They are listed singly only while they are few.
  const callers = (names?.size ?? services.length) * services.length <= maxListedPairs ? services : []
  return { names, callersOf: () => callers, calls: importCalls([before, after], callers, otherService), maxCases: boundaryLimits.cases }
}

/** Returns the partition that the entries or --partition name. Throws if they name different partitions. */
function partitionIn(files: readonly FileEntry[], flag: string | undefined, name: string): string | undefined {
  const entries = files.flatMap(({ document }) => [document, document['write'], document['delete']].flat())
  const [only, other] = new Set([flag, ...entries.map(partitionOfEntry)].filter(Boolean))
  if (other !== undefined) throw new UserError(`${name}: the change names the partitions ${only} and ${other}; preview one at a time`)
  return only
}

function changeOf(
  document: Record<string, unknown>,
  name: string,
  partition: string | undefined,
): { write: ConfigEntry[]; remove: EntryName[] } {
  const read = (entry: unknown, where: string) => entryOf(partition && isObject(entry) ? { ...entry, partition } : entry, where)
  if (field(document, 'kind') !== undefined) return { write: [read(document, name)], remove: [] }
  const unknown = Object.keys(document).find(key => key !== 'write' && key !== 'delete')
  if (unknown !== undefined)
    throw new UserError(`${name}: unknown key ${unknown}; the file must contain a config entry, or write: and delete:`)
  const list = (key: string): unknown[] => {
    const value = document[key] ?? []
    if (!Array.isArray(value)) throw new UserError(`${name}: ${key} must be a list`)
    return value
  }
  const write = list('write').map((each, i) => read(each, `${name}: write[${i}]`))
  const remove = list('delete').map((each, i) => nameIn(each, `${name}: delete[${i}]`))
  if (write.length + remove.length === 0) throw new UserError(`${name} contains no change: add entries under write: or delete:`)
  return { write, remove }
}

function nameIn(value: unknown, where: string): EntryName {
  const entry = typeof value === 'object' && value !== null ? (value as Record<string, unknown>) : {}
  const [kind, name] = [field(entry, 'kind'), field(entry, 'name')]
  if (typeof kind !== 'string' || !isConfigEntryKind(kind) || typeof name !== 'string')
    throw new UserError(`${where} must have the Kind and the Name of an entry`)
  return { kind, name }
}

function changeText(found: WhatIf): string {
  const { changed, tried } = found
  const lines = changed.slice(0, maxPrinted).map(each => {
    const { source, destination } = each.call
    return `${shown(source)} -> ${shown(destination)} ${requestText(each)}\n  - ${outcomeText(each.before)}\n  + ${outcomeText(each.after)}`
  })
  if (changed.length > maxPrinted) lines.push(`and ${changed.length - maxPrinted} more; use --format json to see all`)
  lines.push(`${changed.length} of ${tried} tested calls would get a different result`)
  return [...lines, ...gapsOf(found)].join('\n')
}

function outcomeText(outcome: Outcome): string {
  return [`${outcome.verdict}: ${outcome.text}`, routingText(outcome)].filter(Boolean).join('; routed to ')
}

function changeView(changed: ChangedCase) {
  const { call, before, after } = changed
  return {
    Source: shown(call.source),
    Destination: shown(call.destination),
    Request: requestText(changed),
    Before: outcomeText(before),
    After: outcomeText(after),
  }
}
