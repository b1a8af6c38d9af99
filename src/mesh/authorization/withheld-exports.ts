/**
 * Withholds the exports that serve only revoked calls, because an export shows a service's instances to the peer. For example, files still
 * export api to acme and allow web there, but web is revoked. An export for which no intention allows a caller stays: the peer may only
 * look the service up.
 */
import { originOfKey, sourcesFrom } from './effective-access.ts'
import type { ExportedServices } from '../config/config-entry.ts'
import { nameKey } from '../names/service-name.ts'
import { namesExportedTo } from '../routing/exported.ts'
import { chainKinds, namesIn } from '../routing/routed-names.ts'
import { derivedFrom } from '../sharing/group-expansion.ts'
import { serviceOfMember } from '../sharing/share-members.ts'
import { admits, sourceFor, type WrittenEntries } from './derived-denials.ts'
import type { Revocations } from '../revocation/revocations.ts'

/** The withheld exports, as `SERVICE@PEER` in lower case. */
export type Withheld = ReadonlySet<string>

export function withheldExports(entries: WrittenEntries, revocations: Revocations): Withheld {
  const exports = entries.get('exported-services', entries.partition)
  const reached = new Map<string, string[]>()
  const isWithheld = (name: string, peer: string) => {
    if (!reached.has(name)) reached.set(name, servicesBehind(name, entries))
    return servesOnlyRevoked({ name, peer, targets: reached.get(name)! }, entries, revocations)
  }
  const peers = revocations.origins().filter(origin => originOfKey(origin).peer)
  return new Set(
    peers.flatMap(peer => [...namesExportedTo(exports, peer)].flatMap(name => (isWithheld(name, peer) ? `${name}@${peer}` : []))),
  )
}

export function isSameWithheld(a: Withheld, b: Withheld): boolean {
  return a === b || (a.size === b.size && [...a].every(each => b.has(each)))
}

/** Lists every local service that a call to the name might reach. A service too many can only keep an export. */
function servicesBehind(name: string, { get, names }: WrittenEntries): string[] {
  if (name === '*') return names('service-intentions').map(nameKey)
  const found = new Set([name])
  for (const service of found)
    for (const entry of chainKinds.flatMap(kind => get(kind, service) ?? [])) for (const each of namesIn(entry)) found.add(nameKey(each))
  return [...found]
}

function servesOnlyRevoked(
  { name, peer, targets }: { name: string; peer: string; targets: readonly string[] },
  { get }: WrittenEntries,
  revocations: Revocations,
): boolean {
  const applying = [...new Set([name, ...targets].flatMap(each => revocations.at(each, peer)))]
  if (applying.length === 0) return false
  // A member has no intentions of its own, so its revocation concerns all callers.
  const isMember = () => serviceOfMember({ resolver: each => get('service-resolver', each) }, name) !== undefined
  if (applying.some(each => each.service === name && each.caller === '*') && isMember()) return true
  const excepted = applying.flatMap(each => each.except ?? []).map(each => each.caller)
  const isClosed = (service: string, caller: string) => revocations.closing({ kind: 'share', service, peer, caller }) !== undefined
  let hasGrant = false
  for (const target of targets) {
    const pair = [get('service-intentions', target), get('service-intentions', '*')]
    const lists = pair.map(entry => sourcesFrom(entry, { peer }))
    for (const caller of new Set([...lists.flat().map(each => each.name), ...excepted])) {
      const source = sourceFor(caller, lists)
      if (!source || !admits(source, pair[lists[0]!.includes(source) ? 0 : 1])) continue
      if (!isClosed(target, caller) && (name === '*' || !isClosed(name, caller))) return false
      hasGrant = true
    }
  }
  return hasGrant
}

/** The last result for each entry. Readers index the exports by their identity. */
const results = new WeakMap<ExportedServices, { withheld: Withheld; entry: ExportedServices }>()

export function withoutWithheld(entry: ExportedServices | undefined, withheld: Withheld): ExportedServices | undefined {
  if (!entry || withheld.size === 0) return entry
  const known = results.get(entry)
  if (known && isSameWithheld(known.withheld, withheld)) return Object.assign(known, { withheld }).entry
  const services = entry.services.flatMap(row => {
    const consumers = row.consumers.filter(({ peer }) => !peer || !withheld.has(`${nameKey(row.name)}@${peer}`))
    return consumers.length === row.consumers.length ? row : consumers.length > 0 ? { ...row, consumers } : []
  })
  results.set(entry, { withheld, entry: derivedFrom(entry, { ...entry, services }) })
  return results.get(entry)!.entry
}
