/** PUT /v1/isthmus/config: writes several config entries of one partition as a whole. */
import { MeshError, messageOf } from '../../../../../lib/errors.ts'
import { type AdviceText, commandsIn, plainText } from '../../../../../lib/text/advice.ts'
import { mapInSlices } from '../../../../../lib/time/slices.ts'
import { mayReadEntry } from '../../../../../mesh/acl/entry-permissions.ts'
import type { ConfigEntry } from '../../../../../mesh/config/config-entry.ts'
import { partitionOfEntry } from '../../../../../mesh/config/entry-partition.ts'
import { normaliseConfigEntry } from '../../../../../mesh/validation/config-entry-check.ts'
import { entryKey, EntrySet } from '../../../../../mesh/validation/entry-set.ts'
import { type EntryResult, writeAllLimits, WriteAllRequest, type WriteAllResult } from '../../../../../wire/api/config.ts'
import { changeLines } from '../../../../../wire/views/audit.ts'
import { encodeConfigEntry } from '../../../../../wire/views/config-entry-json.ts'
import { currentActor } from '../../../../lib/actor.ts'
import { previewAccess } from '../../../../operations/access/preview.ts'
import { mayPruneAll, planPruning } from '../../../../operations/access/prune.ts'
import { reportAccess } from '../../../../operations/access/report.ts'
import { viewerOf } from '../../../../operations/access/sharing-source.ts'
import { redacted } from '../../../../state/audit/redact.ts'
import { writeOf, membershipOf } from '../../../../state/catalog/entries/changed-tables.ts'
import { forEntry } from '../../../../state/catalog/entries/entry-checks.ts'
import type { StoredChange } from '../../../../state/catalog/entries/write-steps.ts'
import { blockedWith } from '../../cluster-step.ts'
import { badRequest } from '../../errors.ts'
import { handlerDemands } from '../../needs.ts'
import { twoPartitions } from '../../partition-members.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { authorizedWrite, decodeEntry } from './config-entries.ts'
import { previewedTargetNotes, warningsAfterBatch, warningsForWrite, warningSource } from './write-warnings.ts'
import { concernsChains } from '../../../../state/catalog/entries/chains.ts'

async function writeAll(call: Call) {
  const { entries, dryRun, prune, cas } = decodeBody(call.body, WriteAllRequest, { prefix: 'Request decoding failed' })
  if (entries.length > writeAllLimits.entries)
    throw badRequest(`the request has ${entries.length} config entries; write at most ${writeAllLimits.entries} at a time`)
  if (prune && entries.length === 0) throw badRequest('Prune without an entry would delete all config entries; list those that must stay')
  const source = warningSource(call)
  const authorized = await mapInSlices(entries, input => {
    const named = partitionOfEntry(input)
    if (named !== undefined && named !== call.partition) throw twoPartitions(call.partition, named)
    const entry = decodeEntry(input, call.partition)
    const name = writeOf(normaliseConfigEntry(entry, call.partition))
    const write = forEntry(name, () => authorizedWrite(call, entry))
    return { ...write, name, cas: cas ? entry.modifyIndex : undefined }
  })
  const batch = { isInBatch: entries.length > 1, groups: authorized.map(each => each.entry).filter(each => each.kind === 'sameness-group') }
  const writes = await mapInSlices(authorized, write => ({ ...write, warnings: warningsForWrite({ ...write, ...batch }, source) }))
  const { deletions, kept } = prune ? await planPruning(call, writes) : { deletions: [], kept: [] }
  const { changes, steps, revoked } = await written(call.agent.configEntries.writeAll(writes, deletions, { isDryRun: dryRun }))

  const changed = netChanges(changes)
  const warnings = currentActor()?.keptClosed?.splice(0) ?? []
  if (prune && !mayPruneAll(viewerOf(call))) warnings.push('this token prunes only the entries that it may read and write')
  const advice: AdviceText[] = [...warnings]
  const laterWarnings = warningsAfterBatch(source)
  const results = await mapInSlices(writes, ({ name, warnings: own }) => {
    const change = changed.get(entryKey(name))
    changed.delete(entryKey(name))
    const all = [...own, ...(change?.entry && !dryRun ? laterWarnings(change.entry) : [])]
    advice.push(...all)
    return { ...resultOf(change ?? { ...name, before: undefined, entry: undefined }), Warnings: [...new Set(all.map(plainText))] }
  })
  if (dryRun) {
    const named = new Set(results.flatMap(each => each.Warnings))
    warnings.push(...(await targetNotes(call, changes)).filter(each => !named.has(each)))
  }
  const others = [...changed.values()].filter(({ kind, name }) => mayReadEntry(viewerOf(call), kind, name))
  return json({
    Partition: call.partition,
    Entries: [...results, ...others.map(resultOf)],
    Kept: kept.map(({ kind, name, reason, isDrift }) => ({ Kind: kind, Name: name, Reason: reason, IsDrift: isDrift })),
    Steps: steps,
    Warnings: warnings.map(plainText),
    Access: await (dryRun ? previewAccess(call, changes, call.unfiltered.revocations().value.adding(revoked)) : reportAccess(call)),
    Commands: commandsIn(...advice),
  } satisfies WriteAllResult)
}

/** The notes are based on the entries that the caller may read. */
async function targetNotes(call: Call, changes: readonly StoredChange[]): Promise<string[]> {
  const routing = [...netChanges(changes).values()].filter(each => concernsChains(each.kind))
  if (routing.length === 0) return []
  const { hasPeering } = membershipOf(call.unfiltered)
  const before = new EntrySet(call.agent.tables.configEntries().value, call.partition, undefined, hasPeering)
  const after = before.changed(
    routing.flatMap(each => each.entry ?? []),
    routing.filter(each => !each.entry),
  )
  return previewedTargetNotes([before, after], routing, warningSource(call))
}

/** Adds to the error of a change that has failed between its steps that a part of it is stored. */
async function written<T>(writing: Promise<T | undefined>): Promise<T> {
  try {
    const outcome = await writing
    if (outcome === undefined)
      throw new MeshError('conflict', 'another writer has changed one of the entries; repeat the command', { reason: 'changed' })
    return outcome
  } catch (error) {
    const count = currentActor()?.changes?.length ?? 0
    if (error instanceof MeshError && count > 0)
      error.message = `${count} entries were changed before this error, and repeating the command completes the change: ${messageOf(error)}`
    throw error
  }
}

/** Merges the changes of an entry that was written in more than one step. */
function netChanges(changes: readonly StoredChange[]): Map<string, StoredChange> {
  return new Map([...Map.groupBy(changes, entryKey)].map(([key, all]) => [key, { ...all.at(-1)!, before: all[0]!.before }]))
}

function resultOf({ kind, name, before, entry }: StoredChange): EntryResult {
  if (!before && !entry) return { Kind: kind, Name: name, Action: 'none', Diff: [], Warnings: [] }
  const Action = before ? (entry ? 'update' : 'delete') : 'create'
  return { Kind: kind, Name: name, Action, Diff: changeLines({ Before: shown(before), After: shown(entry) }), Warnings: [] }
}

/** A diff often ends in the log of a CI job, so it hides the same secrets as the audit log. */
function shown(entry: ConfigEntry | undefined): unknown {
  if (!entry) return undefined
  const {
    Kind: _kind,
    Name: _name,
    CreateIndex: _created,
    ModifyIndex: _modified,
    ...fields
  }: Record<string, unknown> = encodeConfigEntry(entry)
  return redacted(fields)
}

export const writeAllRoutes: Route[] = [
  route('PUT', '/v1/isthmus/config', {
    scope: 'partition',
    needs: handlerDemands('what writing each entry needs'),
    body: WriteAllRequest,
    bodyLimit: writeAllLimits.bytes,
    what: 'writes several config entries as a whole, or previews that; with Cas, only if none has changed',
    isBlocked: blockedWith('/v1/config'),
    handler: writeAll,
  }),
]
