/**
 * Applies the `imported-services` entries: who may call a peer's service, and which host names lead to it. Without an entry for the peer or for `*`,
 * every local service may call. With one, only the listed pairs may. A revoked import is refused in both cases. The functions for one peer need only its entry and that of `*`.
 */
import { type AdviceText, commandLine, isthmus, withCommands } from '../../lib/text/advice.ts'
import { hostService } from '../catalog/single-host.ts'
import { emptyImports, type ImportedService, type ImportedServices, type ImportException } from '../config/imported-services.ts'
import { coversService, servicePlaceholder, splitHost, type ImportedHost } from '../names/imported-hosts.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { type Calls, closes, type Revocation } from '../revocation/revocation.ts'

/** The fields of an `imported-services` entry that decide who may call. */
export type Consent = Pick<ImportedServices, 'name' | 'services' | 'allPeers' | 'exceptions'> & {
  /** Only in the entry that `withRevokedImports` adds. */
  revocations?: readonly RevokedImport[] | undefined
}

type RevokedImport = Pick<Revocation, 'service' | 'peer' | 'caller' | 'except' | 'by' | 'at'>

/** Adds the revocations to a list of entries, as an entry with an empty name. No peer has that name, so the entry allows nothing. */
export function withRevokedImports<T extends Consent>(entries: readonly T[], revocations: readonly RevokedImport[]): readonly T[] {
  return revocations.length === 0 ? entries : [...entries, { ...emptyImports(''), revocations } as Consent as T]
}

export function revokedImportsIn(entries: readonly Consent[]): readonly RevokedImport[] {
  return entryNamed(entries, '')?.revocations ?? []
}

export function importRevocation(entries: readonly Consent[], caller: string, service: string, peer: string): RevokedImport | undefined {
  const all = revokedImportsIn(entries)
  if (all.length === 0) return undefined
  return [nameKey(peer), '*']
    .flatMap(key => lookUp(all, each => each.peer, key))
    .find(each => closes(each, { service, peer: nameKey(peer), caller }))
}

/** The `Services` or the `AllPeers` of the entry that `entry` names. */
export interface ImportList {
  entry: string
  isForAllPeers: boolean
  items: readonly ImportedService[]
}

/** Returns the entry whose `Services` apply to `peer`: the one with its name, or else `*`. */
export function importEntryOf<T extends Consent>(entries: readonly T[], peer: string): T | undefined {
  return entryNamed(entries, peer) ?? entryNamed(entries, '*')
}

/** Returns the lists that apply to a peer, regardless of its exceptions. There are none if every call is allowed. */
export function importListsOf(entries: readonly Consent[], peer: string): ImportList[] {
  const entry = importEntryOf(entries, peer)
  const allPeers = entryNamed(entries, '*')?.allPeers
  return [
    ...(entry ? [{ entry: entry.name, isForAllPeers: false, items: entry.services }] : []),
    ...(allPeers ? [{ entry: '*', isForAllPeers: true, items: allPeers }] : []),
  ]
}

export function exceptionsOf(entries: readonly Consent[], peer: string): readonly ImportException[] {
  const exceptions = entryNamed(entries, '*')?.exceptions
  return exceptions ? lookUp(exceptions, each => each.peer, nameKey(peer)) : []
}

/** The caller's name is compared exactly, like the source of an allow intention. */
export function coversCall({ name, callers }: ImportedService, caller: string, service: string): boolean {
  return coversService(name, service) && (callers.includes(caller) || callers.includes('*'))
}

/** Returns the lists that allow a call, and the exception if that is all which keeps the entry `*` from allowing it. */
export function importsOfCall(
  entries: readonly Consent[],
  caller: string,
  service: string,
  peer: string,
): { allowing: ImportList[]; exception: ImportException | undefined } {
  const covers = (item: ImportedService) => coversCall(item, caller, service)
  const listing = importListsOf(entries, peer).filter(list => list.items.some(covers))
  const exception = listing.some(list => list.entry === '*') ? exceptionsOf(entries, peer).find(covers) : undefined
  return { allowing: listing.filter(list => !exception || list.entry !== '*'), exception }
}

/** Decides whether the imports allow a call. For a local service, which is always allowed, pass an empty string as the peer. */
export function mayImport(entries: readonly Consent[], caller: string, service: string, peer: string): boolean {
  if (peer === '') return true
  if (importRevocation(entries, caller, service, peer)) return false
  return !importEntryOf(entries, peer) || importsOfCall(entries, caller, service, peer).allowing.length > 0
}

/** The entry that decides about a call, and the exception or the revocation that refuses the call, if any. */
export interface ImportDecision {
  entry: string
  exception?: ImportException | undefined
  revocation?: RevokedImport | undefined
}

/** Explains `mayImport`. Returns undefined if no entry and no revocation applies. */
export function importDecision(entries: readonly Consent[], caller: string, service: string, peer: string): ImportDecision | undefined {
  const { allowing, exception } = importsOfCall(entries, caller, service, peer)
  const revocation = importRevocation(entries, caller, service, peer)
  const entry = allowing[0]?.entry ?? (exception ? '*' : importEntryOf(entries, peer)?.name) ?? (revocation && peer)
  return entry === undefined ? undefined : { entry, exception: allowing[0] ? undefined : exception, ...(revocation && { revocation }) }
}

/** Returns the lists whose origins apply to a service. An exception for the caller `host` also ends the origins of the entry `*`. */
export function originListsOf(entries: readonly Consent[], service: string, peer: string): ImportList[] {
  const isExcepted = exceptionsOf(entries, peer).some(each => coversCall(each, hostService, service))
  return importListsOf(entries, peer).filter(list => !isExcepted || list.entry !== '*')
}

/** The origins of the web pages that the imports admit to a service, besides those of its port. */
export function importedOrigins(entries: readonly Consent[], service: string, peer: string): string[] {
  const items = originListsOf(entries, service, peer).flatMap(list => list.items.filter(each => coversService(each.name, service)))
  return [...new Set(items.flatMap(each => each.allowedOrigins ?? []))]
}

/** Reduces the entries to the services that one caller may call, so that its proxy learns nothing about other callers. */
export function importsOfCaller(entries: readonly Consent[], caller: string): Consent[] {
  const isOwn = ({ callers }: ImportedService) => callers.includes(caller) || callers.includes('*')
  const reduced = ({ name }: ImportedService) => ({ name, callers: [caller] })
  const ofCaller = ({ caller: name }: Calls) => name === caller || name === '*'
  const ownPart = ({ service, peer, caller: name, except }: RevokedImport) =>
    name === '*' || isSameName(name, caller) ? { service, peer, caller, except: except?.filter(ofCaller) } : []
  return entries.map(({ name, services, allPeers, exceptions, revocations }) => ({
    name,
    ...(revocations && { revocations: revocations.flatMap(ownPart) }),
    services: services.filter(isOwn).map(reduced),
    ...(allPeers && { allPeers: allPeers.filter(isOwn).map(reduced) }),
    ...(exceptions && { exceptions: exceptions.filter(isOwn).map(each => Object.assign(reduced(each), { peer: each.peer })) }),
  }))
}

function entryNamed<T extends Consent>(entries: readonly T[], name: string): T | undefined {
  return lookUp(entries, each => each.name, nameKey(name))[0]
}

const indexes = new WeakMap<object, Map<string, unknown[]>>()

/** Indexes a long list at its first use, because callers ask about each of a thousand peers. The list must not change afterwards. */
function lookUp<T>(list: readonly T[], keyOf: (item: T) => string, key: string): T[] {
  if (list.length < 16) return list.filter(each => keyOf(each) === key)
  if (!indexes.has(list)) indexes.set(list, Map.groupBy(list, keyOf))
  return (indexes.get(list)!.get(key) ?? []) as T[]
}

/** The command that ends an exception. */
export function reopenCommand({ name, peer }: ImportException): AdviceText {
  return isthmus`import ${name}@${peer} --all-peers`
}

/** The words of the command that allows a call. */
export function importWords(caller: string, { service, peer }: { service: string; peer: string }): string[] {
  return ['isthmus', 'import', `${service}@${peer}`, '--for', caller]
}

export function importCommand(caller: string, target: { service: string; peer: string }): AdviceText {
  const words = importWords(caller, target)
  return withCommands(commandLine(words), [words])
}

/** The body of the 403 response to a refused call, and the text of its log line. */
export function importRefusal(caller: string, target: { service: string; peer: string }): string {
  const command = commandLine(importWords(caller, target))
  return `this cluster does not import ${target.service}@${target.peer} for ${caller}; to allow the call, an operator runs: ${command}`
}

/**
 * Returns the host names of all entries, regardless of who may call them, because a refused caller must not fall back to public DNS. If an
 * item names a single service, that name is filled into its host patterns.
 */
export function importedHosts(entries: readonly ImportedServices[]): ImportedHost[] {
  return entries.flatMap(({ name: peer, services }) =>
    services.flatMap(({ name, hosts = [] }) => {
      const service = nameKey(name)
      const filled = (host: string) => (service.endsWith('*') ? host : host.replace(servicePlaceholder, `${service}.`))
      return hosts.map(host => Object.assign(splitHost(filled(host)), { peer, service }))
    }),
  )
}
