/** Describes the open shares, imports and ports of a cluster for `isthmus apply`, and compares them with the items of its files. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { hostService } from '../catalog/single-host.ts'
import type { ImportedService } from '../config/imported-services.ts'
import { type Quota, burstOf } from '../config/quotas.ts'
import { type Applied, type ImportTerms, type RequestTerms, partsOfShareKey, peerOf, serviceOf, shareKey } from './applied-files.ts'
import { type History, emptyHistory, historyId, isWithdrawn, portCaller } from './history.ts'

export interface OpenShare {
  /** False if the share has expired, is denied, or is not exported. */
  isOpen: boolean
  isDenied: boolean
  /** Absent if a file cannot express the share's rules. */
  terms: RequestTerms | undefined
  expiresAt: string | undefined
  /** The members of the service that are exported to the caller's peer. */
  members: string[]
}

export interface OpenPort {
  node: string
  /** As `ADDRESS:PORT`. */
  listen: string
  origins: string[]
}

/** The response at `openItemsPath`. It is sent as JSON, so it has no maps or sets. */
export interface OpenItems {
  peers: { name: string; isKubernetes: boolean }[]
  apps: { name: string; node: string; url: string }[]
  /** By `shareKey`. */
  shares: Record<string, OpenShare>
  /** By `shareKey`: the sameness group that allows a caller which has no share of its own. */
  groups?: Record<string, string>
  /** By `SERVICE@PEER`: the items of the imported-services entries. */
  imports: Record<string, ImportedService>
  /** By `SERVICE@*`: the imports from all peers. */
  allPeers: Record<string, ImportedService>
  /** By `SERVICE@PEER`: the ports of all hosts that the imports allow to call. */
  ports: Record<string, OpenPort[]>
  /** The server's time, by which shares expire. */
  nowMs?: number
  /** By `historyId`. */
  histories?: Record<string, History>
}

/** Returns the history of a share, by `shareKey`. */
export function shareHistory({ histories }: OpenItems, key: string): History {
  const { app, peer } = partsOfShareKey(key)
  const id = historyId('share', app, peer)
  return histories?.[id] ?? emptyHistory(id)
}

/** Returns the history of a member for the partner of the share `key`. */
export function memberHistory(open: OpenItems, key: string, member: string): History {
  return shareHistory(open, shareKey(member, partsOfShareKey(key).caller))
}

/** Returns the history of an import, by `SERVICE@PEER`. */
export function importHistory({ histories }: OpenItems, target: string): History {
  const id = historyId('import', serviceOf(target), peerOf(target))
  return histories?.[id] ?? emptyHistory(id)
}

const limitsOf = (quota: Quota) => [quota.requestsPerSecond ?? 0, burstOf(quota), quota.maxConcurrentRequests ?? 0]
const isSameSet = (a: readonly string[], b: readonly string[]) => isSameJson([...new Set(a)].sort(), [...new Set(b)].sort())

export function isSameTerms(a: RequestTerms | undefined, b: RequestTerms): boolean {
  return (
    a !== undefined &&
    isSameSet(a.paths, b.paths) &&
    isSameSet(a.methods, b.methods) &&
    isSameSet(a.except ?? [], b.except ?? []) &&
    isSameJson(limitsOf(a.limits), limitsOf(b.limits))
  )
}

/** The time of the expiry is not compared, because a command may renew a share. */
export function hasTerms(share: OpenShare, terms: RequestTerms, ttl: string | undefined): boolean {
  return isSameTerms(share.terms, terms) && (ttl === undefined) === (share.expiresAt === undefined)
}

export function storedImport(open: OpenItems, target: string, { isForAllPeers }: ImportTerms): ImportedService | undefined {
  return (isForAllPeers ? open.allPeers : open.imports)[target]
}

/** Returns the recorded callers of an import, and those of them that are closed. A port stands for the caller `host`. */
export function recordedCallers({ ports, imports }: Applied, open: OpenItems, target: string): { all: string[]; closed: string[] } {
  const terms = imports[target]?.terms
  const stored = (terms && storedImport(open, target, terms)?.callers) ?? []
  const all = [...new Set([...(terms?.callers ?? []), ...(target in ports ? [hostService] : [])])]
  return { all, closed: all.filter(each => (each === hostService && target in ports ? !open.ports[target] : !stored.includes(each))) }
}

/** Returns the recorded callers of an import that are closed, although no file has withdrawn them. */
export function closedWithoutWithdrawal(applied: Applied, open: OpenItems, target: string): string[] {
  const history = importHistory(open, target)
  const lacksOnlyPort = (caller: string) =>
    caller === hostService && isWithdrawn(history, portCaller) && open.imports[target]?.callers.includes(hostService)
  return recordedCallers(applied, open, target).closed.filter(each => !isWithdrawn(history, each) && !lacksOnlyPort(each))
}

/** True if all listed parts of an import are in effect on `node`. Further callers and hosts are not the file's concern. */
export function hasImportTerms(open: OpenItems, node: string, target: string, terms: ImportTerms): boolean {
  const { callers = [], hosts = [], allowedOrigins = [] } = storedImport(open, target, terms) ?? {}
  if (!terms.callers.every(each => callers.includes(each)) || !terms.hosts.every(each => hosts.includes(each))) return false
  if (terms.listen === undefined) return isSameSet(allowedOrigins, terms.origins)
  const port = open.ports[target]?.find(each => each.node === node)
  return (
    port !== undefined &&
    [port.listen, port.listen.replace(/\d+$/, 'auto')].includes(terms.listen) &&
    isSameSet(port.origins, terms.origins)
  )
}
