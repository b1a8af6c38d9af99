/**
 * Decides which access a custom resource may grant. The operator, meaning whoever can write resources in the servers' namespace, lists in a
 * PeerPolicy the namespaces that may share with a peer or import from it. A suspension, which `isthmus unshare --peer` creates to revoke a
 * peer's access, overrides all resources.
 */
import { plainText } from '../../lib/text/advice.ts'
import { namesLeadingTo } from '../../agent/catalog/entries/chains.ts'
import type { ChangeView } from '../../agent/catalog/entries/change-view.ts'
import { claimsOf, isOfCommand, resourcesOfItem } from '../../mesh/sharing/claims.ts'
import { itemKey, itemText, peerOfItem, type Item } from '../../mesh/sharing/entry-items.ts'
import type { IntentionSource } from '../../mesh/config/intention-entry.ts'
import { grantsAccess } from '../../mesh/sharing/shares.ts'
import { isSuspended, resumeAdvice, suspensionText } from '../../mesh/sharing/suspension.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import type { Cluster } from '../cluster.ts'
import { peerPolicyKind } from '../resources/kinds.ts'
import type { Part, Writer } from '../resources/merge.ts'
import { PeerPolicySpec } from '../resources/sharing-specs.ts'
import { partitionOfResource } from '../resources/status.ts'
import { partitionOfNamespace } from '../settings.ts'
import type { Scope } from './work-queue.ts'

/** Returns the reason why the namespace may not share with the peer or import from it, or undefined if it may. */
export function policyRefusal(
  { resources, settings }: Cluster,
  namespace: string,
  field: 'shareFrom' | 'importInto',
  peer: string,
): string | undefined {
  if (namespace === settings.namespace) return undefined
  const partition = partitionOfNamespace(settings, namespace)
  const allows = [...resources.get(peerPolicyKind)!.items.values()].some(policy => {
    const spec = PeerPolicySpec.safeParse(policy.spec).data
    const applies = policy.metadata.namespace === settings.namespace && partitionOfResource(settings, policy) === partition
    return applies && (spec?.peer ?? policy.metadata.name) === peer && spec?.[field]?.some(each => each === namespace || each === '*')
  })
  if (allows) return undefined
  const action = field === 'shareFrom' ? 'share with' : 'import from'
  return `the namespace ${namespace} may not ${action} ${peer}; to allow it, an operator lists ${namespace} in spec.${field} of the PeerPolicy ${peer} in the namespace ${settings.namespace}`
}

export class PeerRules {
  readonly #scope: Scope
  readonly #writer: Writer
  readonly #view: ChangeView

  constructor(scope: Scope, writer: Writer, view: ChangeView) {
    this.#scope = scope
    this.#writer = writer
    this.#view = view
  }

  /** Returns the reason why the resource may not share the service with the peer, or undefined if it may. */
  shareRefusal(service: string, peer: string): string | undefined {
    return this.#suspension(service, peer) ?? this.#policy('shareFrom', peer)
  }

  /** Returns the reason why the item is refused, or undefined if it is accepted. */
  refusal({ kind, name }: Part, item: Item): string | undefined {
    const { isOperators, namespace } = this.#writer
    const service =
      item.type === 'export'
        ? item.service
        : item.type === 'import'
          ? item.caller
          : kind === 'exported-services' || kind === 'imported-services'
            ? undefined
            : name
    if (!isOperators && service && this.#scope.cluster.names.belongsToAnother(service, namespace))
      return `${service} belongs to another namespace`
    if (item.type === 'import') return this.#policy('importInto', name)
    if (item.type === 'export') return item.peer ? this.shareRefusal(item.service, peerOfItem(item)!) : undefined
    if (item.type !== 'source' || !grantsAccess(item.source)) return undefined
    const peer = peerOfItem(item)
    const ofPeer =
      peer && (this.#suspension(name, peer) ?? (this.#isLeftToNamespace(name, item) ? undefined : this.#policy('shareFrom', peer)))
    return ofPeer ?? (isOperators ? undefined : this.#restriction(name, item))
  }

  /**
   * True for an intention source that no PeerPolicy permits, and that is accepted only because the operator has exported the service to the
   * peer.
   */
  isByExport({ name }: Part, item: Item): boolean {
    const peer = peerOfItem(item)
    return (
      item.type === 'source' && peer !== undefined && this.#policy('shareFrom', peer) !== undefined && this.#isLeftToNamespace(name, item)
    )
  }

  #policy(field: 'shareFrom' | 'importInto', peer: string): string | undefined {
    return policyRefusal(this.#scope.cluster, this.#writer.namespace, field, peer)
  }

  #suspension(service: string, peer: string): string | undefined {
    const suspension = this.#view.suspension(peer)
    return isSuspended(suspension, service) ? `${suspensionText(suspension)}; ${plainText(resumeAdvice(suspension))}` : undefined
  }

  /**
   * True if the operator exported the service without naming callers. The namespace may then choose the callers in the service's
   * ServiceIntentions. An export that was written for a share does not count, because it is meant only for the callers of that share.
   */
  #isLeftToNamespace(service: string, item: Item): boolean {
    if (!this.#writer.id.startsWith('serviceintentions/')) return false
    const { exports, intentions } = this.#view
    const peer = peerOfItem(item)!
    const wasAccepted = claimsOf(intentions(service))[itemKey(item)]?.isByExport === true
    const hasShare = (name: string) =>
      this.#operatorsSources(name).some(each => each.peer === peer && (grantsAccess(each) || 'beforeExpiry' in each))
    return [...namesLeadingTo(this.#scope.parts.tables, service).value, '*'].some(name => {
      const exported = { type: 'export', service: name, peer } as const
      const isListed = exports?.services.some(row => isSameName(row.name, name) && row.consumers.some(each => each.peer === peer))
      if (!isListed) return false
      if (resourcesOfItem(exports, exported).some(by => by.startsWith('exportedservices/'))) return true
      return isOfCommand(exports, exported) && (wasAccepted || !(hasShare(name) || hasShare(service)))
    })
  }

  /**
   * Refuses an intention source that is more specific than one of the operator's sources. It would take precedence, and bypass the
   * operator's denial, paths, limits or expiry.
   */
  #restriction(service: string, item: Item & { type: 'source' }): string | undefined {
    const { name, peer, partition } = item.source
    const covers = (each: IntentionSource) =>
      each.name !== name && (each.name === '*' || isSameName(each.name, name)) && each.peer === peer && each.partition === partition
    const source = this.#operatorsSources(service).find(each => covers(each) && (each.action !== 'allow' || each.limits || each.expiresAt))
    if (!source) return undefined
    return `${itemText(item)} would bypass ${itemText({ type: 'source', source })}, which the operator has set for ${service}; ask the operator to change that`
  }

  #operatorsSources(service: string): IntentionSource[] {
    const entry = this.#view.intentions(service)
    const isOperators = (id: string) => id.split('/')[1] === this.#scope.cluster.settings.namespace
    return (entry?.sources ?? []).filter(source => {
      const item = { type: 'source', source } as const
      return isOfCommand(entry, item) || resourcesOfItem(entry, item).some(isOperators)
    })
  }
}
