/** Reports who would gain or lose access by a change of config entries that is not stored. */
import type { Change } from '../../../mesh/access/entry-changes.ts'
import type { Revocations } from '../../../mesh/revocation/revocations.ts'
import { requestText } from '../../../mesh/explain/what-if.ts'
import { shown } from '../../../mesh/names/service-name.ts'
import type { EntrySet } from '../../../mesh/validation/entry-set.ts'
import type { AccessReport } from '../../../wire/sharing/access-report.ts'
import { effectLists, effectsOfRestore } from '../../mesh/sharing/effects.ts'
import { changedEdgeCalls, changedImports, namesConcerned } from '../../mesh/sharing/opens-access.ts'
import { changedTables, entrySetOf } from '../../state/catalog/entries/changed-tables.ts'
import { reportOf } from './report.ts'
import type { AccessRequest } from './request.ts'
import { sharingSource, viewerOf } from './sharing-source.ts'

export async function previewAccess(
  call: AccessRequest,
  changes: readonly Change[],
  revocations: Revocations,
): Promise<AccessReport | undefined> {
  const { unfiltered: tables, agent } = call
  const isRevised = revocations !== tables.revocations().value
  if (changes.length === 0 && !isRevised) return undefined
  const versions: [EntrySet, EntrySet] = [entrySetOf(tables), entrySetOf(changedTables(tables, changes)).withRevocations(revocations)]
  const { value: defaultAction } = agent.acl.defaultIntention()
  const effects = await effectsOfRestore(
    versions,
    [defaultAction, defaultAction],
    sharingSource(call),
    isRevised ? undefined : namesConcerned(versions, changes, tables),
  )
  const { Allowed, Refused, Notes } = effectLists(effects)
  const add = (isGain: boolean, caller: string, action: string) =>
    (isGain ? Allowed : Refused).push({ Text: `${caller} may ${isGain ? '' : 'no longer '}${action}.`, Advice: '' })
  for (const { source, destination, isGain } of changedImports(versions, changes)) add(isGain, source.service, `call ${shown(destination)}`)
  const edge = await changedEdgeCalls(versions, changes, { ...sharingSource(call), defaultAction })
  const readable = edge.calls.filter(each => viewerOf(call).allows('service', 'read', each.call.source.service))
  // One request stands for all that change at the same address.
  for (const [first, ...more] of Map.groupBy(
    readable,
    each => `${each.isGain} ${shown(each.call.source)} ${shown(each.call.destination)}`,
  ).values()) {
    const { source, destination } = first!.call
    const action = destination.service.startsWith('tcp:')
      ? 'connect'
      : `send ${requestText(first!)}${more.length > 0 ? ' and other requests' : ''}`
    add(first!.isGain, `clients of ${source.service}`, `${action} to ${destination.service}`)
  }
  Notes.push(...edge.gaps.map(Text => ({ Text, Advice: '' })))
  return reportOf(0, [], [], false, { Allowed, Refused, Notes })
}
