/** The operation `import`: lets local services call a peer's, gives them host names and origins, or ends exceptions. */
import { nameKey } from '../../../mesh/names/service-name.ts'
import { type Call, commonCalls, covers } from '../../../mesh/revocation/revocation.ts'
import { staysClosedNotes } from '../../../mesh/access/revocation-text.ts'
import type { Revocations } from '../../../mesh/revocation/revocations.ts'
import { currentActor } from '../../lib/actor.ts'
import type { ChangeView } from '../../state/catalog/entries/change-view.ts'
import { refuseRevokedForFile } from './listed-by-files.ts'
import { MeshError } from '../../../lib/errors.ts'
import { type AdviceText, advised, commandsIn, isthmus, plainText, withCommands } from '../../../lib/text/advice.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { listed } from '../../../lib/text/listed.ts'
import { coversCall, exceptionsOf, importCommand, importEntryOf, mayImport, reopenCommand } from '../../../mesh/authorization/imports.ts'
import { hostConflict } from '../../../mesh/validation/host-conflicts.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import {
  emptyImports,
  type ImportedService,
  type ImportedServices,
  type ImportException,
  importProblem,
} from '../../../mesh/config/imported-services.ts'
import { validOrigin } from '../../../mesh/match/allowed-origin.ts'
import { coversService, servicesOverlap } from '../../../mesh/names/imported-hosts.ts'
import type { Difference } from '../../../mesh/sharing/differences.ts'
import {
  coveringImports,
  type ImportParts,
  type ImportTarget,
  type StoredImports,
  importsByName,
  withEntries,
  withImport,
  withOrigins,
} from '../../../mesh/sharing/import-items.ts'
import { isShared } from '../../../wire/sharing/imports.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { importRowsOf } from './import-rows.ts'
import { type ImportOutcome, ImportWriter } from './import-writer.ts'

export interface Import extends ImportParts {
  targets: readonly ImportTarget[]
  /** Origins of web pages to admit, besides the present ones. An empty list removes all. */
  origins?: readonly string[] | undefined
  replacesOrigins?: boolean | undefined
  /** For the peer `*`, imports from all peers. For named peers, and without callers, hosts and origins, ends their exceptions. */
  isForAllPeers?: boolean | undefined
  /** Refuses a first import from a peer that other services may call now, because it would cut them off. */
  keepsOtherCallers?: boolean | undefined
  isDryRun?: boolean | undefined
}

export interface Imported extends ImportOutcome {
  /** Says where an import from `*` does not apply. */
  notes: string[]
}

type Entries = readonly ImportedServices[]

const refusal = (text: AdviceText) => new MeshError('bad-request', advised`Nothing was changed: ${text}`)

/** Each peer has one transaction, after the whole request has been checked. `review` may throw to refuse a transaction. */
export async function importServices(
  request: Import,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
  review?: (differences: Difference[]) => void,
): Promise<Imported> {
  const { targets, callers, hosts, origins, isForAllPeers } = request
  const endsExceptions = isForAllPeers && !callers && !hosts && !origins
  const before = tables.configEntries('imported-services').value
  for (const target of targets) {
    if (endsExceptions) demandExcepted(before, target)
    else demandValid(before, target, request)
  }
  const edit = (stored: StoredImports, target: ImportTarget) => {
    if (request.keepsOtherCallers && !stored(target.peer)) refuseCuttingOff(target.peer, tables)
    return endsExceptions ? withoutExceptions(stored, target) : withImports(stored, target, request)
  }
  const after = targets.reduce((entries, each) => withEntries(entries, edit(importsByName(entries), each)), before as Entries)
  const conflict = hostConflict(after, [])
  if (conflict !== undefined) throw refusal(conflict)

  const writer = new ImportWriter(configEntries, request.isDryRun)
  const named = (target: ImportTarget, revocations: Revocations) =>
    endsExceptions ? exceptedCalls(target, revocations) : namedCalls(target, callers)
  for (const target of targets) {
    const revise = (_: unknown, { revocations }: ChangeView) => {
      refuseRevokedForFile(named(target, revocations), revocations)
      return { lifts: named(target, revocations) }
    }
    await writer.store(stored => edit(stored, target), { review, revise })
  }
  return { ...writer.outcome, notes: [...wildcardNotes(after, request), ...staysRevokedNotes(request, tables)] }
}

function namedCalls({ peer, services }: ImportTarget, callers: readonly string[] = []): Call[] {
  return services.flatMap(service => callers.map(caller => ({ kind: 'import', service: nameKey(service), peer, caller })))
}

/** Ending the exceptions of some services names each of their revocations, because `unimport` has stored both. */
function exceptedCalls(target: ImportTarget, revocations: Revocations): Call[] {
  const named = namedCalls(target, ['*'])
  return [...named, ...revocations.ofPeer('import', target.peer).filter(each => named.some(call => covers(call, each)))]
}

/** Names the revoked imports that an imported wildcard overlaps. */
function staysRevokedNotes({ targets, callers }: Import, tables: Tables): string[] {
  const named = targets.flatMap(each => namedCalls(each, callers))
  const next = tables.revocations().value.lifting(currentActor()?.claimedFile ? [] : named)
  const overlaps = next.imports.flatMap(revocation => named.flatMap(each => commonCalls(revocation, each) ?? []))
  const calls = overlaps.map((each): Call => ({ kind: 'import', ...each })).filter(each => next.closing(each))
  return staysClosedNotes(calls, next, tables.partitionName).map(plainText)
}

function withImports(stored: StoredImports, { peer, services }: ImportTarget, request: Import): ImportedServices[] {
  const origins = request.origins?.map(validOrigin)
  const entry = stored(peer)
  // Removing origins must not create an entry, which would refuse the calls that it does not list.
  if (!entry && !request.callers && !request.hosts && origins?.length === 0) return []
  const list = request.isForAllPeers ? 'allPeers' : 'services'
  let items: ImportedService[] = entry?.[list] ?? []
  for (const name of services) {
    items = withImport(items, name, request)
    if (request.replacesOrigins && origins) items = withOrigins(items, name, [])
    if (origins) items = withOrigins(items, name, origins)
  }
  return [{ ...(entry ?? emptyImports(peer)), [list]: items }]
}

function demandValid(entries: Entries, { peer, services }: ImportTarget, request: Import): void {
  const { callers, hosts, origins, isForAllPeers } = request
  if (isForAllPeers && (peer !== '*' || hosts?.length))
    throw refusal('an import from all peers is written SERVICE@*, and has no host names')
  for (const service of services) {
    const problem = importProblem(peer, withImport([], service, request)[0]!)
    if (problem !== undefined) throw refusal(problem)
    if (!callers && !hosts && origins?.length) demandImportedForHost(entries, service, peer, isForAllPeers)
  }
}

/** Throws unless origins can be stored for the service without a new import, and without ending one. */
function demandImportedForHost(entries: Entries, service: string, peer: string, isForAllPeers: boolean | undefined): void {
  const entry = importEntryOf(entries, peer)
  if (!entry || !mayImport(entries, hostService, service, peer))
    throw refusal(`web pages call as ${hostService}, for which ${service}@${peer} is not imported. To import it, add: --for ${hostService}`)
  if (peer === '*' && !isForAllPeers && !entry.services.some(each => coversCall(each, hostService, service)))
    throw refusal(`${service} is imported from all peers, so add: --all-peers`)
  const withOwnEntry = [emptyImports(peer), ...entries]
  const wouldEnd = ({ name, callers }: ImportedService) =>
    callers.some(caller => mayImport(entries, caller, name, peer) && !mayImport(withOwnEntry, caller, name, peer))
  if (entry.name !== peer && entry.services.some(wouldEnd))
    throw refusal(
      `an import of its own would end the imports of '*' for ${peer}. To accept that, add --for ${hostService}. ` +
        'To keep them, first repeat them with --all-peers.',
    )
}

/** Throws if other services may call the peer now, because the first import from a peer refuses every call that it does not list. */
function refuseCuttingOff(peer: string, tables: Tables): void {
  const losing = importRowsOf(peer, tables).filter(
    row => row.Caller !== hostService && row.Consent !== 'refused' && !row.IsFromAllPeers && isShared(row),
  )
  if (losing.length === 0) return
  const commands = losing.map(row => importCommand(row.Caller, { service: row.Service, peer }))
  const lines = withCommands(commands.map(each => `  ${visible(plainText(each))}\n`).join(''), commandsIn(...commands))
  const forAll = losing.some(row => row.Consent === 'wildcard') ? "Or repeat your imports from '*' with --all-peers.\n" : ''
  throw refusal(
    advised`other services may call ${peer} now, and the first import would cut them off. To keep their calls, first run:\n${lines}${forAll}If only this port is to call ${peer}, add: --for ${hostService}`,
  )
}

function endsException({ peer, services }: ImportTarget, exception: ImportException): boolean {
  return exception.peer === peer && services.some(each => coversService(each, exception.name))
}

function withoutExceptions(stored: StoredImports, target: ImportTarget): ImportedServices[] {
  const common = stored('*')
  const kept = common?.exceptions?.filter(each => !endsException(target, each)) ?? []
  return common ? [{ ...common, exceptions: kept.length > 0 ? kept : undefined }] : []
}

/** Throws if ending the exceptions of these services would not let the imports from all peers apply to them. */
function demandExcepted(entries: Entries, target: ImportTarget): void {
  const { peer, services } = target
  const exceptions = exceptionsOf(entries, peer)
  const wider = exceptions.find(each => !endsException(target, each) && services.some(name => coversService(each.name, name)))
  if (wider) throw refusal(advised`the exception is for ${wider.name}@${peer}. To end it: ${reopenCommand(wider)}`)
  if (!exceptions.some(each => endsException(target, each)) && coveringImports(importsByName(entries)('*'), services).length === 0)
    throw refusal(
      advised`${services.join(', ')} is not imported from all peers. To import it: ${isthmus`import SERVICE@* --for CALLER --all-peers`}`,
    )
}

/** `entries` must include the import. */
function wildcardNotes(entries: Entries, { targets, callers = [], isForAllPeers }: Import): string[] {
  const services = targets.find(each => each.peer === '*')?.services ?? []
  const notes: string[] = []
  const isSkipped = (peer: string) => callers.some(caller => services.some(service => !mayImport(entries, caller, service, peer)))
  const skipped = isForAllPeers ? [] : entries.map(each => each.name).filter(peer => peer !== '*' && isSkipped(peer))
  if (skipped.length > 0)
    notes.push(`this does not apply to peers with imports of their own (${listed(skipped, 5)}); to cover them, add --all-peers`)
  const staying = importsByName(entries)('*')?.exceptions?.filter(({ name }) => services.some(each => servicesOverlap(each, name))) ?? []
  if (staying[0]) {
    const names = listed(staying.map(({ name, peer }) => `${name}@${peer}`))
    notes.push(`these exceptions stay: ${names}; to end one: ${plainText(reopenCommand(staying[0]))}`)
  }
  return notes
}
