/** Describes a change of shares as the statements that it removes from and adds to config entries. */
import { dialAddressMeta } from '../../../mesh/catalog/dial-address.ts'
import { callerText } from '../../../mesh/access/access-text.ts'
import type { EntryOf } from '../../../mesh/config/config-entry.ts'
import { type Difference, type Statement, differences } from '../../../mesh/sharing/differences.ts'
import type { Edit, ShareChange } from '../../state/catalog/entries/item-writer.ts'
import { originOfKey } from '../../../mesh/authorization/effective-access.ts'
import type { Revocation } from '../../../mesh/revocation/revocation.ts'
import { revokedCallsText } from '../../../mesh/access/revocation-text.ts'
import type { RevocationChanges } from '../../../mesh/revocation/revocations.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { changedRules, rulesOf } from '../../../mesh/access/open-access.ts'
import { isInAuditMode } from '../../../mesh/authorization/intention-sources.ts'
import { withChangedPeers } from '../../../mesh/config/changed-peers.ts'
import { quotaText } from '../../../mesh/config/quotas.ts'
import { omitsCerts } from '../../../mesh/config/forwarded-certs.ts'
import { hostHeaderOf } from '../../../mesh/match/host-rewrite.ts'
import { isStrictDenial } from '../../../mesh/sharing/share-state.ts'
import { type ShareEntry, accessText, grantsAccess } from '../../../mesh/sharing/shares.ts'
import type { Suspension } from '../../../mesh/sharing/suspension.ts'
import { termsLine } from '../../../mesh/sharing/terms-line.ts'
import { groupOf } from '../../../mesh/sharing/group-expansion.ts'

export function diffOf({ changes, revocations }: Edit): Difference[] {
  const ofEntries = changes.flatMap(change => {
    const [before, after] = withChangedPeers(change.before, change.after)
    const statements = (entry: ShareEntry) => factsOf(entry).map(each => ({ Kind: after.kind, Name: after.name, ...each }))
    return differences(before ? statements(before) : [], statements(after))
  })
  return withRevocations(ofEntries, revocations)
}

/** Adds the revocations that were lifted or stored. The removal of a grant stands for the revocation of that very call. */
export function withRevocations(ofEntries: readonly Difference[], { added, removed }: RevocationChanges): Difference[] {
  const keyOf = ({ Service = '', Peer, Caller = '*' }: Statement) => `${nameKey(Service)} ${Caller}@${Peer}`
  const ended = new Set(ofEntries.flatMap(each => (each.Action === 'remove' && !each.IsDenial ? keyOf(each) : [])))
  const statementOf = (each: Revocation): Statement => ({
    Kind: 'revocation',
    Name: each.service,
    Service: each.service,
    Peer: originOfKey(each.peer).peer ?? '',
    Caller: each.caller,
    Text: revokedCallsText(each),
  })
  const own = differences(removed.map(statementOf), added.map(statementOf))
  return [...ofEntries, ...own.filter(each => each.Action === 'remove' || !ended.has(keyOf(each)))]
}

function factsOf(entry: ShareEntry): Omit<Statement, 'Kind' | 'Name'>[] {
  if (entry.kind === 'exported-services')
    return entry.services.flatMap(({ name, consumers }) =>
      consumers.flatMap(each => (each.peer ? { Service: name, Peer: each.peer, Text: `${name} to ${each.peer}${groupText(each)}` } : [])),
    )
  if (entry.kind !== 'service-intentions') return settingsOf(entry).map(Text => ({ Service: entry.name, Text }))
  return entry.sources.map(source => {
    const requests = isInAuditMode(entry) && isStrictDenial(source) ? 'denied, also in audit mode' : accessText(source)
    const quota = quotaText(source.limits)
    return {
      Service: entry.name,
      Peer: source.peer ?? '',
      Caller: source.name,
      IsDenial: source.action === 'deny',
      Text: `${callerText(source)} (${termsLine(requests, quota && `${quota} per instance`, source.expiresAt)})${groupText(source)}`,
    }
  })
}

function groupText(item: object): string {
  return groupOf(item) ? `, by the sameness group ${groupOf(item)}` : ''
}

function settingsOf(entry: EntryOf<'service-defaults' | 'service-resolver'>): string[] {
  if (entry.kind === 'service-defaults')
    return [
      `protocol ${entry.protocol || 'tcp'}`,
      ...(hostHeaderOf(entry) === undefined ? [] : [`Host header ${hostHeaderOf(entry) || 'as the caller sends it'}, for all callers`]),
      ...(entry.meta?.[dialAddressMeta] ? [`dialled at ${entry.meta[dialAddressMeta]}, if it listens on all addresses`] : []),
      ...(omitsCerts(entry) ? ['x-forwarded-client-cert without certificates'] : []),
    ]
  const { redirect, subsets = {} } = entry
  return redirect
    ? [`redirect to the subset ${redirect.serviceSubset} of ${redirect.service}`]
    : Object.keys(subsets).map(each => `subset ${each}`)
}

/** True if the change has replaced terms that allowed calls. */
export function replacesTerms(change: ShareChange): boolean {
  const [before, after] = withChangedPeers(change.before, change.after)
  if (before?.kind !== 'service-intentions' || after.kind !== 'service-intentions') return false
  return changedRules(rulesOf([after]), rulesOf([before])).some(each => grantsAccess(each.source))
}

export function suspensionStatement({ peer, services }: Suspension): Statement {
  return { Kind: 'suspension', Name: peer, Peer: peer, Text: `no Kubernetes resource shares ${services?.join(', ') ?? 'a service'}` }
}
