/** Reports who would gain or lose access by a change of config entries that is not stored. */
import { mayImport } from '../../../mesh/authorization/imports.ts'
import type { Change } from '../../../mesh/access/revocations.ts'
import { otherService } from '../../../mesh/explain/boundary-cases.ts'
import { importCalls } from '../../../mesh/explain/import-cases.ts'
import { edgeEntryKinds } from '../../../mesh/explain/what-if.ts'
import { shown } from '../../../mesh/names/service-name.ts'
import type { EntrySet } from '../../../mesh/validation/entry-set.ts'
import type { AccessReport } from '../../../wire/sharing/access-report.ts'
import { effectLists, effectsOfRestore } from '../../mesh/sharing/effects.ts'
import { namesConcerned } from '../../mesh/sharing/opens-access.ts'
import { changedTables, entrySetOf } from '../../state/catalog/entries/changed-tables.ts'
import { reportOf } from './report.ts'
import type { AccessRequest } from './request.ts'
import { sharingSource } from './sharing-source.ts'

const gatewayNote = {
  Text: 'the clients of ingress and API gateways were not compared.',
  Advice: 'The command "whatif" compares them.',
}

export async function previewAccess(call: AccessRequest, changes: readonly Change[]): Promise<AccessReport | undefined> {
  if (changes.length === 0) return undefined
  const { unfiltered: tables, agent } = call
  const versions: [EntrySet, EntrySet] = [entrySetOf(tables), entrySetOf(changedTables(tables, changes))]
  const { value: defaultAction } = agent.acl.defaultIntention()
  const effects = await effectsOfRestore(
    [[...versions[0].entries()], [...versions[1].entries()]],
    [defaultAction, defaultAction],
    sharingSource(call),
    namesConcerned(versions, changes, tables),
  )
  const { Allowed, Refused, Notes } = effectLists(effects)
  for (const { source, destination } of importCalls(versions, [], otherService)) {
    const [before, after] = versions.map(each =>
      mayImport(each.all('imported-services'), source.service, destination.service, destination.peer),
    )
    if (after && !before) Allowed.push({ Text: `${source.service} may call ${shown(destination)}.`, Advice: '' })
    if (before && !after) Refused.push({ Text: `${source.service} may no longer call ${shown(destination)}.`, Advice: '' })
  }
  if (changes.some(({ kind }) => edgeEntryKinds.some(each => each === kind))) Notes.push(gatewayNote)
  return reportOf(0, [], [], false, { Allowed, Refused, Notes })
}
