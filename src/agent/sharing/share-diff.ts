/** Describes a change of shares as the lines that it removes from and adds to config entries. */
import { lineDiff } from '../../lib/text/line-diff.ts'
import type { ShareChange } from '../catalog/entries/config-entries.ts'
import { changedRules, rulesOf } from '../../mesh/access/open-access.ts'
import { isInAuditMode } from '../../mesh/authorization/intention-sources.ts'
import { withChangedPeers } from '../../mesh/config/changed-peers.ts'
import { quotaText } from '../../mesh/config/quotas.ts'
import { omitsCerts } from '../../mesh/config/forwarded-certs.ts'
import { hostHeaderOf } from '../../mesh/match/host-rewrite.ts'
import { isRevocation } from '../../mesh/sharing/share-state.ts'
import { type ShareEntry, accessText, grantsAccess } from '../../mesh/sharing/shares.ts'
import type { Suspension } from '../../mesh/sharing/suspension.ts'
import { termsLine } from '../../mesh/sharing/terms-line.ts'

export function diffOf(changes: readonly ShareChange[]): string[] {
  return changes.flatMap(each => {
    const [before, after] = withChangedPeers(each.before, each.after)
    const named = (entry: ShareEntry) => linesOf(entry).map(line => `${after.kind}/${after.name}: ${line}`)
    return lineDiff(before ? named(before) : [], named(after))
  })
}

function linesOf(entry: ShareEntry): string[] {
  if (entry.kind === 'exported-services')
    return entry.services.flatMap(({ name, consumers }) => consumers.flatMap(({ peer }) => (peer ? `${name} to ${peer}` : [])))
  if (entry.kind === 'service-defaults')
    return [
      `protocol ${entry.protocol || 'tcp'}`,
      ...(hostHeaderOf(entry) ? [`Host header ${hostHeaderOf(entry)}, for all callers`] : []),
      ...(omitsCerts(entry) ? ['x-forwarded-client-cert without certificates'] : []),
    ]
  if (entry.kind === 'service-resolver') {
    const { redirect, subsets = {} } = entry
    return redirect
      ? [`redirect to the subset ${redirect.serviceSubset} of ${redirect.service}`]
      : Object.keys(subsets).map(each => `subset ${each}`)
  }
  return entry.sources.map(source => {
    const requests = isInAuditMode(entry) && isRevocation(source) ? 'denied, also in audit mode' : accessText(source)
    const quota = quotaText(source.limits)
    return `${source.name}@${source.peer} (${termsLine(requests, quota && `${quota} per instance`, source.expiresAt)})`
  })
}

/** True if the change has replaced terms that allowed calls. */
export function replacesTerms(change: ShareChange): boolean {
  const [before, after] = withChangedPeers(change.before, change.after)
  if (before?.kind !== 'service-intentions' || after.kind !== 'service-intentions') return false
  return changedRules(rulesOf([after]), rulesOf([before])).some(each => grantsAccess(each.source))
}

export function suspensionLine({ peer, services }: Suspension): string {
  return `suspension/${peer}: no Kubernetes resource shares ${services?.join(', ') ?? 'a service'}`
}
