/** The servers' part of sharing, listing and removing the apps of `share --app` (agent/operations/apps/README.md). */
import { dialAddressMeta } from '../../../mesh/catalog/dial-address.ts'
import { compareText } from '../../../lib/collections/order.ts'
import { MeshError } from '../../../lib/errors.ts'
import { shareApp } from '../../../mesh/access/share-app.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { type App, appPortOf, shownAppUrl } from '../../../mesh/catalog/managed-service.ts'
import type { ProxyConfig } from '../../../mesh/catalog/service.ts'
import { hostService, isManaged } from '../../../mesh/catalog/single-host.ts'
import { ServiceDefaults } from '../../../mesh/config/config-entry.ts'
import { forwardCertsMeta } from '../../../mesh/config/forwarded-certs.ts'
import { derivedHostMeta, hostHeaderMeta } from '../../../mesh/match/host-rewrite.ts'
import { isSameName, sidecarId } from '../../../mesh/names/service-name.ts'
import { consumersIn } from '../../../mesh/routing/exported.ts'
import type { PeerCaller, ShareEntries, ShareEntry, ShareTerms } from '../../../mesh/sharing/shares.ts'
import type { AppRow } from '../../../wire/sharing/apps.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { ChangeOptions, Computed, Edit } from '../../state/catalog/entries/item-writer.ts'
import { managedSidecars, putPending } from '../../state/catalog/pending-changes.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { SharingView } from './sharing-view.ts'

export interface AppShare {
  node: string
  service: string
  app: App
  callers: readonly PeerCaller[]
  terms: ShareTerms
  isDryRun: boolean | undefined
  reviewChanges?: ChangeOptions['review']
}

export function nameTaken(name: string): MeshError {
  if (name === hostService)
    return new MeshError('conflict', `--listen needs the service name ${name}, but another service has it. Rename that one.`)
  return new MeshError(
    'conflict',
    `A service ${name} is registered already. To share it, leave out --app. For another app, choose another name.`,
  )
}

export function demandManagedName(name: string, tables: Tables): void {
  if (tables.instances(name).value.some(each => !isManaged(each.service))) throw nameTaken(name)
}

/** Returns the sidecar's settings on that node; undefined if it has no such app. */
export function presentApp(node: string, service: string, tables: Tables): ProxyConfig | undefined {
  const proxy = managedSidecars(service, tables).find(each => isSameName(each.node.node, node))?.service.proxy
  return proxy && appPortOf(proxy) ? proxy : undefined
}

/** Lists the other nodes that have an app of this name. */
export function otherHosts(node: string, service: string, tables: Tables): string[] {
  return managedSidecars(service, tables).flatMap(each =>
    !isSameName(each.node.node, node) && appPortOf(each.service.proxy) ? each.node.node : [],
  )
}

/** Stores an app's address and its share in one transaction. `review` may throw to refuse the new entries, and adds the lifts. */
export function commitAppShare(
  { node, service, app, callers, terms, isDryRun, reviewChanges }: AppShare,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
  review: (next: ShareEntry[], entries: ShareEntries) => Computed<ShareEntry>,
): Promise<Edit> {
  const compute = (entries: ShareEntries) => {
    const hasOtherInstances = tables.connectInstances(service).value.some(each => !isSameName(each.node.node, node))
    const next = shareApp(entries, { service, app, before: presentApp(node, service, tables), hasOtherInstances }, callers, terms)
    const computed = review(next, entries)
    demandManagedName(service, tables)
    const [other] = otherHosts(node, service, tables)
    if (other && next[0].protocol !== entries.protocol(service))
      throw new MeshError(
        'conflict',
        `${service} also runs on ${other}, and all its instances speak ${entries.protocol(service)}. Choose another name, or remove that app first.`,
      )
    return computed
  }
  const alongside = () => {
    if (!isDryRun && !isManaged(tables.serviceOf(node, sidecarId(service))))
      throw new MeshError('conflict', `${service} was deregistered meanwhile, so nothing was changed. Repeat the command.`)
    return putPending(node, { service, app }, tables)
  }
  return configEntries.items.changeShares(compute, { isDryRun, alongside, review: reviewChanges }).catch(withProtocolAdvice)
}

/** The validation of config entries uses Consul's wording, which names no flag. */
function withProtocolAdvice(error: unknown): never {
  if (!(error instanceof MeshError) || (error.reason !== 'needs-http' && error.reason !== 'mixed-protocols')) throw error
  throw new MeshError(
    'bad-request',
    `Nothing was changed: ${error.message}. Keep the app's scheme, or first remove the routes and the --path and --method limits that need it.`,
    error.reason === 'needs-http' ? { reason: 'app-needs-http' } : {},
  )
}

/** Deletes the service-defaults of a removed app if they hold only what `share --app` writes, and nothing needs them. */
export async function forgetApp(
  service: string,
  { tables, configEntries }: { tables: Tables; configEntries: ConfigEntries },
): Promise<void> {
  const stored = tables.configEntry('service-defaults', service).value
  if (!stored || tables.connectInstances(service).value.length > 0) return
  const { kind, name, protocol, meta, modifyIndex } = stored
  if (Object.keys(meta ?? {}).some(key => ![dialAddressMeta, hostHeaderMeta, derivedHostMeta, forwardCertsMeta].includes(key))) return
  if (configEntries.compare(ServiceDefaults.parse({ kind, name, protocol, meta })) !== 'same') return
  await configEntries.delete(kind, name, modifyIndex).catch((error: unknown) => {
    // A route or a local intention still needs the protocol.
    if (!(error instanceof MeshError) || error.code !== 'invalid') throw error
  })
}

/** Returns a name under which a partner can call the service: its own, or that of a service with a route to it. */
export function sharedAs(service: string, { tables, access }: SharingView): string | undefined {
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  return namesLeadingTo(tables, service).value.find(name =>
    consumersIn(exports, name).some(peer => access.ofOrigin({ peer }, name).some(each => each.isOpen)),
  )
}

/** Lists the apps that `by` may read. */
export function appRows(view: SharingView, by: Authorizer): AppRow[] {
  const { tables } = view
  const names = [...tables.services().value].flatMap(([name, tags]) =>
    isManaged({ tags }) && by.allows('service', 'read', name) ? name : [],
  )
  return names.sort(compareText).flatMap(Name =>
    managedSidecars(Name, tables).flatMap(({ node: { node: Node }, service }) => {
      const URL = shownAppUrl(service.proxy, tables.protocol(Name).value)
      return URL && by.allows('node', 'read', Node) ? { Name, Node, URL, IsShared: sharedAs(Name, view) !== undefined } : []
    }),
  )
}
