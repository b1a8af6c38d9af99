/**
 * Decides which access a custom resource may grant. The operator, meaning whoever can write resources in the servers' namespace, lists in a
 * PeerPolicy the namespaces that may share with a peer or import from it. A suspension, which `isthmus unshare --peer` creates to revoke a
 * peer's access, overrides all resources. A sameness group is checked member by member, as if the resource named each of them.
 */
import { shareCall } from '../../mesh/access/revoked-shares.ts'
import { plainText } from '../../lib/text/advice.ts'
import { namesLeadingTo } from '../../agent/state/catalog/entries/chains.ts'
import type { ChangeView } from '../../agent/state/catalog/entries/change-view.ts'
import { claimsOf, isOfCommand, resourcesOfItem } from '../../mesh/sharing/claims.ts'
import { itemKey, itemText, peerOfItem, type Item } from '../../mesh/sharing/entry-items.ts'
import { MeshError } from '../../lib/errors.ts'
import { type IntentionSource, ServiceIntentions } from '../../mesh/config/intention-entry.ts'
import { type GroupMember, memberKey, membersOfGroup, membersOnlyIn, type SamenessGroup } from '../../mesh/config/sameness-group.ts'
import { asWritten, groupOf } from '../../mesh/sharing/group-expansion.ts'
import { grantsAccess } from '../../mesh/sharing/shares.ts'
import { isSuspended, resumeAdvice, type Suspension, suspensionText } from '../../mesh/sharing/suspension.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import type { Cluster } from '../cluster.ts'
import { peerPolicyKind } from '../resources/kinds.ts'
import type { Part, Writer } from '../resources/merge.ts'
import { PeerPolicySpec } from '../resources/sharing-specs.ts'
import { partitionOfResource } from '../resources/status.ts'
import { partitionOfNamespace } from '../settings.ts'
import type { Scope } from './work-queue.ts'

type SourceItem = Extract<Item, { type: 'source' }>
type ExportItem = Extract<Item, { type: 'export' }>
type Origin = GroupMember & { samenessGroup?: string | undefined }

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

/** Throws if a SamenessGroup resource adds a suspended peer, which would get everything that is shared with the group. */
export function refuseSuspendedMembers({ parts: { tables } }: Scope, group: SamenessGroup): void {
  const added = membersOnlyIn(group, tables.configEntry('sameness-group', group.name).value, tables.partitionName)
  const suspension = tables.suspensions().value.find(({ peer }) => added.some(each => each.peer && isSameName(each.peer, peer)))
  if (suspension) throw new MeshError('permission-denied', `cannot add the member ${suspension.peer}: ${suspensionRefusal(suspension)}`)
}

/** True unless the source allows every call, without limits or an expiry. */
export function restricts({ action, limits, expiresAt }: IntentionSource): boolean {
  return action !== 'allow' || Boolean(limits || expiresAt)
}

function suspensionRefusal(suspension: Suspension): string {
  return `${suspensionText(suspension)}; ${plainText(resumeAdvice(suspension))}`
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
    if (item.type === 'export') return item.peer ? this.shareRefusal(item.service, peerOfItem(item)!) : this.#groupExportRefusal(item)
    if (item.type !== 'source') return undefined
    for (const grant of this.#grantsOf(name, item)) {
      const refusal = this.#grantRefusal(name, item, grant)
      if (refusal !== undefined) return item.source.samenessGroup ? `${itemText(item)} allows no member: ${refusal}` : refusal
    }
    return undefined
  }

  /**
   * True for an intention source that no PeerPolicy permits, and that is accepted only because the operator has exported the service to the
   * peer.
   */
  isByExport({ name }: Part, item: Item): boolean {
    if (item.type !== 'source') return false
    const sources = item.source.samenessGroup ? this.#grantsOf(name, item) : [item.source]
    return sources.some(
      ({ peer }) => peer && this.#policy('shareFrom', nameKey(peer)) && this.#isLeftToNamespace(name, item, nameKey(peer)),
    )
  }

  /**
   * Returns the sources by which an item grants access: its own, or one for each member of its sameness group. A member is left out if it is
   * suspended and revoked, or a command has overridden the group for it. Sources of resources do not count, because the same write may remove them.
   */
  #grantsOf(service: string, { source }: SourceItem): IntentionSource[] {
    if (!grantsAccess(source)) return []
    if (!source.samenessGroup) return [source]
    const stored = this.#view.entry('service-intentions', service)
    const overriding = (stored?.sources ?? []).filter(each => !each.samenessGroup && isOfCommand(stored, { type: 'source', source: each }))
    const entry = ServiceIntentions.parse({ kind: 'service-intentions', name: service })
    const { sources } = this.#view.expand({ ...entry, sources: [...overriding, source] })
    const isCutOff = (each: IntentionSource) =>
      each.peer && this.#suspension(service, each.peer) && this.#view.revocations.closing(shareCall(service, each))
    return sources.filter(each => groupOf(each) && grantsAccess(each) && !isCutOff(each))
  }

  #grantRefusal(service: string, item: SourceItem, grant: IntentionSource): string | undefined {
    const peer = grant.peer ? nameKey(grant.peer) : undefined
    const ofPeer =
      peer &&
      (this.#suspension(service, peer) ?? (this.#isLeftToNamespace(service, item, peer) ? undefined : this.#policy('shareFrom', peer)))
    return ofPeer ?? (this.#writer.isOperators ? undefined : this.#restriction(service, item, grant))
  }

  /** An export that is already stored outlasts the suspension of a member, because the other members need it. */
  #groupExportRefusal(item: ExportItem): string | undefined {
    if (!item.samenessGroup || this.#exportsOf(item.service).some(each => itemKey(each) === itemKey(item))) return undefined
    const [refusal] = this.#membersOf(item).flatMap(({ peer }) => (peer && this.#suspension(item.service, peer)) || [])
    return refusal && `${itemText(item)} has no effect for any member: ${refusal}`
  }

  #policy(field: 'shareFrom' | 'importInto', peer: string): string | undefined {
    return policyRefusal(this.#scope.cluster, this.#writer.namespace, field, peer)
  }

  #suspension(service: string, peer: string): string | undefined {
    const suspension = this.#view.suspension(peer)
    return isSuspended(suspension, service) ? suspensionRefusal(suspension) : undefined
  }

  /**
   * True if the operator exported the service without naming callers. The namespace may then choose the callers in the service's
   * ServiceIntentions. An export that was written for a share does not count, because it is meant only for the callers of that share.
   */
  #isLeftToNamespace(service: string, item: SourceItem, peer: string): boolean {
    if (!this.#writer.id.startsWith('serviceintentions/')) return false
    const { exports, intentions } = this.#view
    // A group may have gained members since, so an earlier acceptance of its source covers only an export to the same group.
    const wasAccepted = (exported: ExportItem) =>
      claimsOf(intentions(service))[itemKey(item)]?.isByExport === true &&
      (!item.source.samenessGroup || isSameName(exported.samenessGroup ?? '', item.source.samenessGroup))
    const hasShare = (name: string) =>
      this.#operatorsSources(name).some(each => this.#names(each, { peer }) && (grantsAccess(each) || 'beforeExpiry' in each))
    return [...namesLeadingTo(this.#scope.parts.tables, service).value, '*'].some(name =>
      this.#exportsOf(name).some(exported => {
        if (!this.#names(exported, { peer })) return false
        if (resourcesOfItem(exports, exported).some(by => by.startsWith('exportedservices/'))) return true
        return isOfCommand(exports, exported) && (wasAccepted(exported) || !(hasShare(name) || hasShare(service)))
      }),
    )
  }

  /**
   * Refuses an intention source that would override one of the operator's sources, and so bypass the operator's denial, paths, limits or
   * expiry. A more specific caller does that, and so does the same caller if the operator's source names a sameness group.
   */
  #restriction(service: string, item: SourceItem, grant: IntentionSource): string | undefined {
    const isOverridden = (source: IntentionSource) =>
      source.name === grant.name
        ? Boolean(source.samenessGroup) && itemKey({ type: 'source', source }) !== itemKey(item)
        : source.name === '*' || isSameName(source.name, grant.name)
    const source = this.#operatorsSources(service).find(each => restricts(each) && isOverridden(each) && this.#names(each, grant))
    if (!source) return undefined
    const bypassing = item.source.samenessGroup ? itemText({ type: 'source', source: grant }) : itemText(item)
    return `${bypassing} would bypass ${itemText({ type: 'source', source })}, which the operator has set for ${service}; ask the operator to change that`
  }

  /** Returns the written sources, because only those have claims. */
  #operatorsSources(service: string): IntentionSource[] {
    const entry = this.#view.entry('service-intentions', service)
    const isOperators = (id: string) => id.split('/')[1] === this.#scope.cluster.settings.namespace
    return (entry?.sources ?? []).filter(source => {
      const item = { type: 'source', source } as const
      return isOfCommand(entry, item) || resourcesOfItem(entry, item).some(isOperators)
    })
  }

  /** Returns the written exports of one name. */
  #exportsOf(service: string): ExportItem[] {
    const rows = asWritten(this.#view.exports)?.services.filter(row => isSameName(row.name, service)) ?? []
    return rows.flatMap(row =>
      row.consumers.map(({ peer, partition, samenessGroup }): ExportItem => ({ type: 'export', service, peer, partition, samenessGroup })),
    )
  }

  /** True if a written source or export applies to the member, by its name or by a sameness group. */
  #names(written: Origin, member: GroupMember): boolean {
    return this.#membersOf(written).some(each => memberKey(each) === memberKey(member))
  }

  #membersOf(written: Origin): readonly GroupMember[] {
    return written.samenessGroup ? membersOfGroup(this.#view.samenessGroup!(written.samenessGroup), this.#view.partition) : [written]
  }
}
