/**
 * The part of `unshare` and `unimport` that concerns the files of `isthmus apply`. It names the files that list a revoked item. It also
 * revokes an item that is closed only because a file has withdrawn it, which another host or a reverted file would open again.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { Call } from '../../../mesh/revocation/revocation.ts'
import { callText } from '../../../mesh/access/revocation-text.ts'
import type { Revocations } from '../../../mesh/revocation/revocations.ts'
import { importTargets, partsOfShareKey, peerOf, serviceOf } from '../../../mesh/apply/applied-files.ts'
import { type ReportedEvent, historyId, isBarred, portCaller, subjectOf } from '../../../mesh/apply/history.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { Difference } from '../../../mesh/sharing/differences.ts'
import { grantsAccess } from '../../../mesh/sharing/shares.ts'
import type { AppliedFiles } from '../../state/catalog/applied-files.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { currentActor } from '../../lib/actor.ts'

interface Request {
  matches: (call: Call) => boolean
  /** Throws unless the client may revoke the calls of this service. */
  review?: (service: string) => unknown
  /** May throw to refuse the differences, before they are stored. */
  reviewDifferences?: ((differences: Difference[]) => void) | undefined
  isDryRun: boolean | undefined
}

export interface RevokedInFiles {
  differences: Difference[]
  notes: string[]
}

const maxNotes = 10

/** Call this before the change of the config entries, so that no run can open the item in between. */
export async function revokeInFiles(
  { matches, review, reviewDifferences, isDryRun }: Request,
  { tables, appliedFiles }: { tables: Tables; appliedFiles?: AppliedFiles },
): Promise<RevokedInFiles> {
  if (!appliedFiles || currentActor()?.claimedFile) return { differences: [], notes: [] }
  const listed = (await listedCalls(appliedFiles)).filter(matches)
  const withdrawn = withdrawnCalls(tables).filter(matches)
  for (const service of new Set([...listed, ...withdrawn].map(each => each.service))) review?.(service)
  const events = withdrawn.map((call): ReportedEvent => {
    const { kind, service, peer, caller } = call
    return { kind: 'ended', id: historyId(kind, service, peer), caller, stillOpen: openCallers(call, tables) }
  })
  const differences = withdrawn.map((call): Difference => {
    const { service, peer: Peer, caller: Caller } = call
    return {
      Action: 'add',
      Kind: 'revocation',
      Name: service,
      Service: service,
      Peer,
      Caller,
      Text: `no file opens ${callText(call)} again`,
    }
  })
  reviewDifferences?.(differences)
  if (!isDryRun && events.length > 0) await appliedFiles.remember(events)
  const notes = [...new Set(listed.map(call => `${call.file} lists ${callText(call)}, which stays closed; remove it from the file`))]
  const more = notes.length > maxNotes ? [`files list ${notes.length - maxNotes} more of these; "isthmus status" names them`] : []
  return { differences, notes: [...notes.slice(0, maxNotes), ...more] }
}

/** Throws if a file lists one of these calls, and it is revoked. Its item could never take effect. */
export function refuseRevokedForFile(calls: readonly Call[], revocations: Revocations | undefined): void {
  const call = currentActor()?.claimedFile && calls.find(each => revocations?.closing(each))
  if (call) throw new MeshError('conflict', `${callText(call)} was revoked, so only the command "${call.kind}" opens it`)
}

function withdrawnCalls(tables: Tables): Call[] {
  return [...tables.histories.values()].flatMap(history =>
    history.withdrawn.flatMap(({ caller }) =>
      caller === portCaller || isBarred(history, caller, Date.now()) ? [] : { ...subjectOf(history.id), caller },
    ),
  )
}

async function listedCalls(appliedFiles: AppliedFiles): Promise<(Call & { file: string })[]> {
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

function openCallers({ kind, service, peer }: Call, tables: Tables): string[] {
  if (kind === 'share') {
    const { sources = [] } = tables.configEntry('service-intentions', service).value ?? {}
    return sources.filter(each => each.peer === peer && grantsAccess(each)).map(each => each.name)
  }
  const { services = [], allPeers = [] } = tables.configEntry('imported-services', peer).value ?? {}
  return [...services, ...allPeers].filter(each => isSameName(each.name, service)).flatMap(each => each.callers)
}
