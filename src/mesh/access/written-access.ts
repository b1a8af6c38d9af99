/** Answers which calls the config entries allow as they are written. A call passes if they allow it and no revocation closes it. */
import { type Entries, withChanges } from './entry-changes.ts'
import { type NameAccess, PartnerAccess, passesAnywhere, requestRules, routedEntries } from './partner-access.ts'
import { formerTermsOf } from './revoked-shares.ts'
import { memberCaller } from '../apply/history.ts'
import { type Access, type AccessContext, originOfKey } from '../authorization/effective-access.ts'
import { exceptionsOf, mayImport } from '../authorization/imports.ts'
import type { ImportedServices } from '../config/imported-services.ts'
import { coversService } from '../names/imported-hosts.ts'
import { nameKey } from '../names/service-name.ts'
import { isExportedToPeer, namesByConsumer } from '../routing/exported.ts'
import { chainKinds } from '../routing/routed-names.ts'
import { serviceOfMember } from '../sharing/share-members.ts'
import type { EntryName } from '../validation/entry-set.ts'
import { type Call, type Calls, covers, type Revocation } from '../revocation/revocation.ts'
import type { Revocations } from '../revocation/revocations.ts'

export class WrittenAccess {
  readonly entries: Entries
  readonly #access: PartnerAccess

  constructor(entries: Entries, context?: AccessContext) {
    this.entries = withChanges(entries, [])
    this.#access = new PartnerAccess(routedEntries(this.entries.get, entries), context)
  }

  /** A member is shared by its export alone. Any other service counts as allowed without its export, which grants no call by itself. */
  allows({ kind, service, peer, caller }: Call): boolean {
    const { get, partition } = this.entries
    if (kind === 'import') return mayImport(this.#importsFor(peer), caller, service, peer)
    if (originOfKey(peer).peer && this.#isMember(service)) return isExportedToPeer(get('exported-services', partition), service, peer)
    return passesAnywhere(this.#accessOf({ service, peer, caller }))
  }

  /** Returns all that decides which of a call's requests pass, for a comparison with other entries. Undefined if none passes. */
  termsOf(call: Call): unknown {
    if (!this.allows(call)) return undefined
    const { kind, service, peer } = call
    if (kind === 'import') return 'all'
    const { own, routes, failovers } = this.#accessOf(call)
    const termsIn = (rule: Access) => ({ requests: requestRules(rule), limits: rule.source?.limits, expiresAt: rule.source?.expiresAt })
    return {
      isExported: ['*', service].some(each => this.exportedTo(peer).has(each)),
      own: termsIn(own),
      routes: [...routes, ...failovers].map(({ target, match, rules }) => ({ target, match, rules: rules.map(termsIn) })),
    }
  }

  /** Returns the restrictions that a revocation of this call would record. */
  formerTermsOf(call: Call): Revocation['former'] {
    return call.kind === 'share' ? formerTermsOf(this.#accessOf(call).own.source) : undefined
  }

  /** Returns the lower-case names that are exported to an origin, which may include `*`. */
  exportedTo(origin: string): ReadonlySet<string> {
    const { peer, partition = '' } = originOfKey(origin)
    const { peers, partitions } = namesByConsumer(this.entries.get('exported-services', this.entries.partition))
    return (peer ? peers.get(peer) : partitions.get(partition)) ?? new Set()
  }

  /** Lists the calls of one origin to a service, as far as the intentions and the `more` calls tell them apart. */
  sharedCalls(name: string, peer: string, more: readonly Calls[] = []): Call[] {
    const [service, origin] = [nameKey(name), originOfKey(peer)]
    if (origin.peer && this.#isMember(service)) return [{ kind: 'share', service, peer, caller: memberCaller }]
    const named = this.#access.direct.callersOf([service, ...this.#access.otherTargets(service)], origin).map(each => each.name)
    const callers = new Set([...named, ...more.flatMap(each => (coversService(each.service, service) ? each.caller : []))])
    return Array.from(callers, caller => ({ kind: 'share', service, peer, caller }))
  }

  /** Lists the calls to one peer, as far as the imports and the `more` calls tell them apart. */
  importedCalls(peer: string, more: readonly Calls[] = []): Call[] {
    const entries = this.#importsFor(peer)
    const items = [...entries.flatMap(each => [...each.services, ...(each.allPeers ?? [])]), ...exceptionsOf(entries, peer)]
    const named = [...items.flatMap(({ name, callers }) => callers.map(caller => ({ service: nameKey(name), caller }))), ...more]
    const byService = Map.groupBy(named, each => each.service)
    const wide = named.filter(each => each.service.endsWith('*'))
    return [...new Set(['*', ...byService.keys()])].flatMap(service => {
      const covering = [...(byService.get(service) ?? []), ...wide.filter(each => coversService(each.service, service))]
      return Array.from(new Set(['*', ...covering.map(each => each.caller)]), (caller): Call => ({ kind: 'import', service, peer, caller }))
    })
  }

  /** Lists the names whose calls may be decided differently: those with intentions or routes, and `*`. */
  get services(): string[] {
    return [...new Set(['*', ...(['service-intentions', ...chainKinds] as const).flatMap(this.entries.names).map(nameKey)])]
  }

  /** Lists the peers whose imports may differ: those with an entry or an exception, and `*`. */
  get importedPeers(): string[] {
    const excepted = this.entries.get('imported-services', '*')?.exceptions?.map(each => each.peer) ?? []
    return [...new Set(['*', ...this.entries.names('imported-services'), ...excepted])]
  }

  /** Yields the revoked calls that these entries allow. Without `written`, it considers all entries. */
  *revokedGrants(revocations: Revocations, written?: readonly EntryName[]): Generator<Call> {
    const namesOf = (...kinds: string[]) => written?.flatMap(({ kind, name }) => (kinds.includes(kind) ? nameKey(name) : [])) ?? ['*']
    const [shared, imported] = [namesOf('service-intentions', ...chainKinds), namesOf('imported-services')]
    if (shared.includes('*') || namesOf('sameness-group').length > 0) shared.push(...this.services, ...revocations.services)
    if (namesOf('exported-services').length > 0) shared.push(...revocations.services.filter(each => this.#isMember(each)))
    if (imported.includes('*')) imported.push(...this.importedPeers, ...revocations.imports.map(each => each.peer))
    for (const service of new Set(shared))
      for (const peer of new Set([service, '*'].flatMap(each => revocations.origins(each))))
        yield* this.#revokedAt(service, peer, revocations)
    for (const peer of new Set(imported)) {
      const revoked = revocations.ofPeer('import', peer)
      if (revoked.length > 0) yield* this.importedCalls(peer, revoked).filter(call => revocations.closing(call) && this.allows(call))
    }
  }

  /** Yields the revoked shares among the `named` calls that these entries allow. */
  *revokedWithin(revocations: Revocations, named: readonly Calls[]): Generator<Call> {
    for (const [peer, own] of Map.groupBy(named, each => each.peer)) {
      if (revocations.ofPeer('share', peer).length === 0) continue
      const byService = Map.groupBy(own, each => each.service)
      for (const service of new Set([...byService.keys(), ...(byService.has('*') ? [...this.services, ...revocations.services] : [])])) {
        const covering = [service, '*'].flatMap(each => byService.get(each) ?? [])
        yield* this.#revokedAt(service, peer, revocations).filter(call => covering.some(each => covers(each, call)))
      }
    }
  }

  #revokedAt(service: string, peer: string, revocations: Revocations): Call[] {
    // A caller that no intention names is allowed only if the wildcard is.
    const unnamed = this.allows({ kind: 'share', service, peer, caller: '*' }) ? revocations.at(service, peer) : []
    return this.sharedCalls(service, peer, unnamed).filter(call => revocations.closing(call) && this.allows(call))
  }

  #accessOf({ service, peer, caller }: Calls): NameAccess {
    return this.#access.of({ ...originOfKey(peer), name: caller }, service)
  }

  #isMember(name: string): boolean {
    return serviceOfMember({ resolver: each => this.entries.get('service-resolver', each) }, name) !== undefined
  }

  #importsFor(peer: string): ImportedServices[] {
    return [...new Set([peer, '*'])].flatMap(name => this.entries.get('imported-services', name) ?? [])
  }
}
