/**
 * Computes the imported-services entries after a withdrawal. It never deletes an entry, because without one, every local service may call
 * the peer. The agent stores the result (agent/mesh/sharing/unimport.ts).
 */
import { advised, isthmus } from '../../lib/text/advice.ts'
import { MeshError } from '../../lib/errors.ts'
import { importListsOf, mayImport } from '../authorization/imports.ts'
import { hostService } from '../catalog/single-host.ts'
import { emptyImports, type ImportedService, type ImportedServices } from '../config/imported-services.ts'
import { splitHost, storedHost } from '../names/imported-hosts.ts'
import { isSameName } from '../names/service-name.ts'
import {
  coveringImports,
  type ImportListName,
  type ImportParts,
  type ImportTarget,
  type StoredImports,
  importsByName,
  withEntries,
  withExceptions,
  withOrigins,
  withoutParts,
} from '../sharing/import-items.ts'

/** Empty `services` means all services of the peer. Without `callers` and `hosts`, all callers are withdrawn. */
export interface Withdrawal extends ImportTarget, ImportParts {
  /** Limits the withdrawal to one list of the peer's entry. It then adds no exception and closes no port. */
  list?: ImportListName | undefined
  /** Also removes the origins of the named services, whichever callers remain. */
  removesOrigins?: boolean | undefined
  /** Creates an empty entry if the peer has none, which refuses every call to it. */
  closesPeer?: boolean | undefined
}

/** The withdrawals of `isthmus unimport`, which names either services or whole peers. */
export function commandWithdrawals(targets: readonly ImportTarget[], { callers, hosts }: ImportParts): Withdrawal[] {
  return targets.map(({ peer, services }) => ({ peer, services, callers, hosts, closesPeer: services.length === 0 && !callers && !hosts }))
}

export function isNamed({ services }: ImportTarget, service: string): boolean {
  return services.length === 0 || services.some(each => isSameName(each, service))
}

/** True if the withdrawal includes the caller `host`, which makes the calls of all ports. */
export function closesPorts({ list, callers, hosts }: Withdrawal): boolean {
  return !list && (callers ? callers.includes(hostService) : !hosts)
}

const isOnlyOfHosts = ({ callers, hosts }: Withdrawal) => hosts !== undefined && callers === undefined

const addsExceptions = (withdrawal: Withdrawal) => withdrawal.peer !== '*' && !withdrawal.list && !isOnlyOfHosts(withdrawal)

/** Returns the entry `*` and the peer's entry after the withdrawal, as far as it concerns them. They may be unchanged. */
export function unimport(stored: StoredImports, withdrawal: Withdrawal): ImportedServices[] {
  const { peer, services, list, removesOrigins, closesPeer } = withdrawal
  const remaining = (items: ImportedService[] = []) => {
    const kept = items.flatMap(item => (isNamed(withdrawal, item.name) ? withoutParts(item, withdrawal) : item))
    return removesOrigins ? services.reduce((all, name) => withOrigins(all, name, []), kept) : kept
  }
  const common = addsExceptions(withdrawal) ? stored('*') : undefined
  const edited = common ? [withExceptions(common, withdrawal)] : []
  const own = stored(peer) ?? (closesPeer ? emptyImports(peer) : undefined)
  if (own && list) edited.push({ ...own, [list]: remaining(own[list]) })
  else if (own) edited.push({ ...own, services: remaining(own.services), allPeers: remaining(own.allPeers) })
  return edited
}

/** What a withdrawal may name besides the items of the entries. */
export interface KnownTargets {
  isPeer(name: string): boolean
  /** The services whose ports the withdrawal closes. A port stays open if its import is removed in another way. */
  ports(withdrawal: Withdrawal): readonly string[]
}

/** Throws if a withdrawal names a peer, service, caller or host that the imports do not list, so that a typo does not look like a revocation. */
export function demandListed(entries: readonly ImportedServices[], withdrawal: Withdrawal, known: KnownTargets): void {
  const { peer, services, callers = [], hosts = [] } = withdrawal
  const entry = importsByName(entries)(peer)
  if (peer !== '*' && !entry && !known.isPeer(peer))
    throw new MeshError('bad-request', `There is no peering ${peer}, so nothing was withdrawn; "isthmus peering list" shows the names`)
  const { own, covering } = chosenItems(entries, withdrawal)
  if (!entry && covering.length === 0 && !withdrawal.closesPeer)
    throw new MeshError(
      'bad-request',
      advised`${peer} has no imports, so nothing was withdrawn: without an entry for it or for *, every local service may call it. To allow only some: ${isthmus`import SERVICE@${peer} --for CALLER`}; to allow none: ${isthmus`unimport --peer ${peer}`}`,
    )
  const chosen = [...own, ...covering]
  const listedServices = [...known.ports(withdrawal), ...chosen.map(item => item.name)]
  const hasCaller = (name: string) => chosen.some(item => item.callers.includes(name)) || covering.some(item => item.callers.includes('*'))
  const [missing] = [
    ...services.filter(name => !listedServices.some(each => isSameName(each, name))).map(name => `service ${name}`),
    ...callers.filter(name => !hasCaller(name)).map(name => `such caller ${name}`),
    ...hosts
      .filter(host => !own.some(item => item.hosts?.includes(storedHost(host))))
      .map(host => `such host ${host}${portsHint(own, host)}`),
  ]
  if (missing)
    throw new MeshError(
      'bad-request',
      advised`The imports of ${peer} list no ${missing}, so nothing was withdrawn there, and a wildcard may still allow it; "${isthmus`import`}" lists them`,
    )
}

function portsHint(items: readonly ImportedService[], host: string): string {
  const withPorts = items.flatMap(item => item.hosts ?? []).filter(each => splitHost(each).host === splitHost(storedHost(host)).host)
  return withPorts.length === 0 ? '' : `, only ${withPorts.join(', ')}`
}

/** Returns the named items of the peer's own entry, and the imports from all peers that cover the services. */
function chosenItems(entries: readonly ImportedServices[], withdrawal: Withdrawal): Record<'own' | 'covering', ImportedService[]> {
  const stored = importsByName(entries)
  const { services = [], allPeers = [] } = stored(withdrawal.peer) ?? {}
  return {
    own: [...services, ...allPeers].filter(item => isNamed(withdrawal, item.name)),
    covering: addsExceptions(withdrawal) ? coveringImports(stored('*'), withdrawal.services) : [],
  }
}

export interface ImportedCall {
  Caller: string
  Service: string
  Peer: string
}

/** Lists the calls that the withdrawals are to end, but that a remaining item, such as a wildcard, will still allow. */
export function stillAllowed(before: readonly ImportedServices[], withdrawals: readonly Withdrawal[]): ImportedCall[] {
  const after = withdrawals.reduce((entries, each) => withEntries(entries, unimport(importsByName(entries), each)), before)
  return withdrawals.flatMap(withdrawal => {
    if (isOnlyOfHosts(withdrawal)) return []
    const { peer, services } = withdrawal
    const { own, covering } = chosenItems(before, withdrawal)
    const remaining = importListsOf(after, peer).flatMap(list => list.items)
    const withdrawn = [...own, ...covering].filter(item => item.callers.length > 0)
    // A service that had only hosts or origins is to be closed for every caller.
    const others = services
      .filter(name => !withdrawn.some(item => isSameName(item.name, name)))
      .map(name => ({ name, callers: remaining.flatMap(item => item.callers) }))
    return [...withdrawn, ...(services.length === 0 ? remaining : others)].flatMap(({ name, callers }) =>
      (withdrawal.callers ?? callers)
        .filter(caller => mayImport(after, caller, name, peer))
        .map(Caller => ({ Caller, Service: name, Peer: peer })),
    )
  })
}
