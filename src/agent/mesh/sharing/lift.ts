/** The operation `unshare --lift`: ends revocations without sharing anything, so that the config entries decide about those calls again. */
import { MeshError } from '../../../lib/errors.ts'
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { callerText } from '../../../mesh/access/access-text.ts'
import { type Caller, originKey, sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import { type IntentionSource, ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import type { Call } from '../../../mesh/revocation/revocation.ts'
import type { Revocations } from '../../../mesh/revocation/revocations.ts'
import { shareCall } from '../../../mesh/access/revoked-shares.ts'
import type { Difference } from '../../../mesh/sharing/differences.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { isStrictDenial, type StoredSource } from '../../../mesh/sharing/share-state.ts'
import type { ShareEntry } from '../../../mesh/sharing/shares.ts'
import type { UnshareRequest } from '../../../wire/sharing/shares.ts'
import type { ChangeView } from '../../state/catalog/entries/change-view.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { Edit } from '../../state/catalog/entries/item-writer.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { diffOf } from './share-diff.ts'
import { anyCallerOf } from './share-request.ts'

export interface Lifted {
  edit: Edit
  differences: Difference[]
  /** The calls that the request has named. */
  calls: Call[]
  notes: AdviceText[]
}

/** `permit` throws unless the client may write the entries. */
export async function liftRevocations(
  { services, callers: names, peers, dryRun }: UnshareRequest,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
  permit: (entries: ShareEntry[]) => ShareEntry[],
): Promise<Lifted> {
  // A caller with an empty name stands for its whole peer.
  const callers = [
    ...names.map(each => anyCallerOf(each, tables.partitionName)),
    ...peers.map((peer): Caller => ({ name: '', peer: nameKey(peer) })),
  ]
  if (callers.length === 0) throw new MeshError('bad-request', 'name the caller or the peer whose revocation is to be lifted')
  const isChosen = (service: string) => services.length === 0 || services.some(each => isSameName(each, service))
  const isNamed = (other: Caller) => callers.some(each => originKey(each) === originKey(other) && ['', other.name].includes(each.name))
  // A lift also deletes the caller's strict denials, which a file's withdrawal or a saved copy of an entry may have stored.
  const isLifted = (source: IntentionSource) => isStrictDenial(source) && !source.samenessGroup && isNamed(source)
  let calls: Call[] = []
  const compute = (view: ChangeView) => {
    calls = callers.flatMap(each => namedCalls(services, each, view.revocations))
    const revoked = calls.filter(each => view.revocations.closing(each))
    permit(revoked.map(({ service: name }) => ServiceIntentions.parse({ kind: 'service-intentions', name })))
    const stored = tables.configEntries('service-intentions').value.map(asWritten)
    const denying = stored
      .filter(each => isChosen(each.name) && each.sources.some(isLifted))
      .map(({ name }) => asWritten(view.intentions(name)!))
    const entries = denying.map(entry => ({ ...entry, sources: entry.sources.filter(each => !isLifted(each)) }))
    return { entries: permit(entries), lifts: calls }
  }
  const edit = await configEntries.items.changeShares(compute, { isDryRun: dryRun })
  return { edit, calls, differences: diffOf(edit), notes: calls.flatMap(each => stillDeniedNotes(each, tables, isChosen('*'))) }
}

/** Without services, the request names every service for which the caller is revoked. A whole peer names each of its revoked callers. */
function namedCalls(services: readonly string[], caller: Caller, revocations: Revocations): Call[] {
  const stored = revocations.ofPeer('share', originKey(caller))
  const chosen = new Set(services.length > 0 ? services.map(nameKey) : ['*', ...stored.map(each => each.service)])
  const own = Array.from(chosen, service => shareCall(service, caller))
  return caller.name === '' ? [...own, ...stored.filter(each => chosen.has(each.service))] : own
}

/** Explains why a lifted call is still denied, if a revocation is the cause. */
function stillDeniedNotes({ service, peer, caller }: Call, tables: Tables, liftsAll: boolean): AdviceText[] {
  const sourceIn = (name: string): StoredSource | undefined =>
    tables.configEntry('service-intentions', name).value?.sources.find(each => originKey(each) === peer && each.name === caller)
  const [own, forAll] = [
    sourceIn(service),
    sourcesFrom(asWritten(tables.configEntry('service-intentions', '*').value), sourceIn('*') ?? {}),
  ]
  const stored = liftsAll ? undefined : forAll.find(each => each.name === caller && originKey(each) === peer && isStrictDenial(each))
  if (stored) {
    const name = stored.peer ? callerText(stored) : `${stored.partition ?? tables.partitionName}/${caller}`
    return [advised`service-intentions/* still has a denial of ${name}; to lift that too: ${isthmus`unshare * --with ${name} --lift`}`]
  }
  // No source can say "as the default policy does", so the derived denial for all services applies.
  if (peer === '' && own?.copiedFrom && own.action === 'deny' && !own.description)
    return [
      advised`no intention allows ${caller} at ${service}, so it stays denied; to allow it: ${isthmus`intention create ${caller} ${service}`}`,
    ]
  return []
}
