/** The operation `unshare --lift`: ends revocations without sharing anything, so that wildcards, groups and other writers apply again. */
import { MeshError } from '../../../lib/errors.ts'
import { type AdviceText, advised } from '../../../lib/text/advice.ts'
import { type ClosedCall, closedCallText, liftCommand } from '../../../mesh/access/keep-closed.ts'
import { isRevoked, marksFor, type PeerCall } from '../../../mesh/access/revocations.ts'
import { type Caller, originKey } from '../../../mesh/authorization/effective-access.ts'
import { type IntentionSource, ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { otherPartition } from '../../../mesh/names/partition-name.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import type { Difference } from '../../../mesh/sharing/differences.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { isRevocation } from '../../../mesh/sharing/share-state.ts'
import type { ShareEntries, ShareEntry } from '../../../mesh/sharing/shares.ts'
import type { UnshareRequest } from '../../../wire/sharing/shares.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import { storedRevocations } from '../../state/catalog/entries/revocation-rule.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { callerOf } from './share-request.ts'

/** `permit` throws unless the client may write the entries. */
export async function liftRevocations(
  { services, callers: names, peers, dryRun }: UnshareRequest,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
  permit: (entries: ShareEntry[]) => ShareEntry[],
): Promise<{ differences: Difference[]; notes: AdviceText[] }> {
  const partition = tables.partitionName
  // A caller with an empty name stands for its whole peer.
  const callers = [...names.map(each => anyCallerOf(each, partition)), ...peers.map((peer): Caller => ({ name: '', peer: nameKey(peer) }))]
  if (callers.length === 0) throw new MeshError('bad-request', 'name the caller or the peer whose revocation is to be lifted')
  const isChosen = (service: string) => services.length === 0 || services.some(each => isSameName(each, service))
  const isNamed = (other: Caller) => callers.some(each => originKey(each) === originKey(other) && ['', other.name].includes(each.name))
  const isLifted = (source: IntentionSource) => isRevocation(source) && isNamed(source)
  const deniedIn = (entry: ServiceIntentions | undefined) =>
    (asWritten(entry)?.sources.filter(isLifted) ?? []).map(({ name, peer = '', partition: from }): ClosedCall => ({
      kind: 'share',
      service: entry!.name,
      caller: name,
      peer,
      partition: from,
    }))

  await tables.catchUp()
  const marked = callers.flatMap(({ name, peer }) => {
    if (!peer) return []
    const marks = marksFor(storedRevocations(tables), peer).filter(each => each.kind === 'share')
    // A wider mark may cover the named call, which then needs a mark of its own.
    const asked = (services.length > 0 ? services : ['*', ...marks.map(each => each.service)]).map((service): PeerCall => ({
      kind: 'share',
      service,
      peer,
      caller: name || '*',
    }))
    const own = marks.filter(each => isChosen(each.service) && isNamed({ name: each.caller, peer }))
    return [...asked, ...own].filter(call => isRevoked(marks, call))
  })
  permit(marked.map(({ service: name }) => ServiceIntentions.parse({ kind: 'service-intentions', name })))

  let denied: ClosedCall[] = []
  const withoutDenials = (view: ShareEntries) => {
    const stored = tables.configEntries('service-intentions').value.filter(each => isChosen(each.name) && each.sources.some(isLifted))
    const entries = stored.map(({ name }) => asWritten(view.intentions(name)!))
    denied = entries.flatMap(deniedIn)
    return permit(entries.map(entry => Object.assign({}, entry, { sources: entry.sources.filter(each => !isLifted(each)) })))
  }
  await configEntries.changeShares(withoutDenials, dryRun)
  if (!dryRun) await configEntries.lift(marked)

  const lifted = new Map([...marked, ...denied].map(call => [closedCallText(call), call]))
  const differences = Array.from(lifted, ([Text, { service, peer: Peer, caller: Caller }]): Difference => ({
    Action: 'remove',
    Kind: 'revocation',
    Name: service,
    Service: service,
    Peer,
    Caller,
    Text,
  }))
  const remaining = isChosen('*') ? [] : deniedIn(tables.configEntry('service-intentions', '*').value)
  const notes = remaining.map(call => advised`${closedCallText(call)} stays revoked; to lift that too: ${liftCommand(call, partition)}`)
  return { differences, notes }
}

/** Reads `SERVICE@PEER`, or `PARTITION/SERVICE` for a caller of this cluster. */
function anyCallerOf(text: string, own: string): Caller {
  const [, partition, name] = /^([^/@]+)\/([^@]+)$/.exec(text) ?? []
  return name ? { name, partition: otherPartition(partition, own) } : callerOf(text)
}
