/**
 * The part of `unshare` and `unimport` that concerns the files of `isthmus apply`. It names the files that list a revoked item. It also
 * revokes an item that is closed only because one host has withdrawn it, which the files of another host would open again.
 */
import { importTargets, partsOfShareKey, peerOf, serviceOf } from '../../mesh/records/applied-files.ts'
import { type ReportedEvent, emptyHistory, historyId, isBarred, isWithdrawn } from '../../mesh/records/history.ts'
import { hostService } from '../../mesh/catalog/single-host.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import type { Difference } from '../../mesh/sharing/differences.ts'
import { grantsAccess } from '../../mesh/sharing/shares.ts'
import type { AppliedFiles } from '../catalog/applied-files.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import { currentActor } from '../lib/actor.ts'

export interface ListedCall {
  kind: 'share' | 'import'
  service: string
  peer: string
  caller: string
}

interface Request {
  matches: (call: ListedCall) => boolean
  /** Throws unless the client may revoke the calls of this service. */
  review?: (service: string) => unknown
  isDryRun: boolean | undefined
}

export interface RevokedInFiles {
  differences: Difference[]
  notes: string[]
}

const maxNotes = 10

/** Call this before the change of the config entries, so that no run can open the item in between. */
export async function revokeInFiles(
  { matches, review, isDryRun }: Request,
  { tables, appliedFiles }: { tables: Tables; appliedFiles?: AppliedFiles },
): Promise<RevokedInFiles> {
  if (!appliedFiles || currentActor()?.claimedFile) return { differences: [], notes: [] }
  const listed = (await listedCalls(appliedFiles)).filter(matches)
  for (const service of new Set(listed.map(each => each.service))) review?.(service)
  const events = new Map<string, ReportedEvent>()
  const differences: Difference[] = []
  for (const call of listed) {
    const { kind, service, peer, caller } = call
    const id = historyId(kind, service, peer)
    const history = tables.histories.get(id).value ?? emptyHistory(id)
    if (!isWithdrawn(history, caller) || isBarred(history, caller, Date.now()) || events.has(`${id} ${caller}`)) continue
    events.set(`${id} ${caller}`, { kind: 'ended', id, caller, stillOpen: openCallers(call, tables) })
    const Text = `no file opens ${textOf(call)} again`
    differences.push({ Action: 'add', Kind: 'revocation', Name: service, Service: service, Peer: peer, Caller: caller, Text })
  }
  if (!isDryRun && events.size > 0) await appliedFiles.remember([...events.values()])
  const notes = [...new Set(listed.map(call => `${call.file} lists ${textOf(call)}, which stays closed; remove it from the file`))]
  const more = notes.length > maxNotes ? [`files list ${notes.length - maxNotes} more of these; "isthmus status" names them`] : []
  return { differences, notes: [...notes.slice(0, maxNotes), ...more] }
}

function textOf({ kind, service, peer, caller }: ListedCall): string {
  return kind === 'share' ? `${service} for ${caller}@${peer}` : `the import of ${service}@${peer} for ${caller}`
}

async function listedCalls(appliedFiles: AppliedFiles): Promise<(ListedCall & { file: string })[]> {
  return (await appliedFiles.list())
    .filter(each => !each.isRemoved)
    .flatMap(({ applied }) => [
      ...Object.entries(applied.shares).map(([key, { file = applied.file }]) => {
        const { app, peer, callerName } = partsOfShareKey(key)
        return { kind: 'share' as const, service: app, peer, caller: callerName, file }
      }),
      ...importTargets(applied).flatMap(target => {
        const { file = applied.file, terms } = applied.imports[target] ?? {}
        const callers = [...(terms?.callers ?? []), ...(target in applied.ports ? [hostService] : [])]
        return callers.map(caller => ({ kind: 'import' as const, service: serviceOf(target), peer: peerOf(target), caller, file }))
      }),
    ])
}

function openCallers({ kind, service, peer }: ListedCall, tables: Tables): string[] {
  if (kind === 'share') {
    const { sources = [] } = tables.configEntry('service-intentions', service).value ?? {}
    return sources.filter(each => each.peer === peer && grantsAccess(each)).map(each => each.name)
  }
  const { services = [], allPeers = [] } = tables.configEntry('imported-services', peer).value ?? {}
  return [...services, ...allPeers].filter(each => isSameName(each.name, service)).flatMap(each => each.callers)
}
