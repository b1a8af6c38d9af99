/** The revocations of one partition, with their indexes. An instance never changes, so readers may cache by its identity. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { nameKey } from '../names/service-name.ts'
import { afterLift, type Call, callKey, type Calls, closes, commonCalls, covers, type Revocation, widestFirst } from './revocation.ts'

/** A revocation that has gained or lost an exception is in both lists. */
export interface RevocationChanges {
  added: Revocation[]
  removed: Revocation[]
}

export class Revocations {
  static readonly none = new Revocations([])

  readonly all: readonly Revocation[]
  readonly imports: readonly Revocation[]
  readonly #importsByPeer: ReadonlyMap<string, Revocation[]>
  readonly #sharesByOrigin: ReadonlyMap<string, Revocation[]>
  /** The revoked shares by service and origin. A service that only an exception names has an empty list for that origin. */
  readonly #sharesByService = new Map<string, Map<string, Revocation[]>>()

  constructor(all: readonly Revocation[]) {
    const shares = all.filter(each => each.kind === 'share')
    this.all = all
    this.imports = all.filter(each => each.kind === 'import')
    this.#importsByPeer = Map.groupBy(this.imports, each => each.peer)
    this.#sharesByOrigin = Map.groupBy(shares, each => each.peer)
    for (const revocation of shares) {
      this.#listFor(revocation).push(revocation)
      for (const each of revocation.except ?? []) this.#listFor(each)
    }
  }

  #listFor({ service, peer }: Calls): Revocation[] {
    const byOrigin = this.#sharesByService.get(service) ?? new Map<string, Revocation[]>()
    this.#sharesByService.set(service, byOrigin)
    if (!byOrigin.has(peer)) byOrigin.set(peer, [])
    return byOrigin.get(peer)!
  }

  /** Lists the services that a revoked share or one of its exceptions names, which may include `*`. */
  get services(): string[] {
    return [...this.#sharesByService.keys()]
  }

  /** Lists the origins that have a revoked share, or only those whose revocations name this service. */
  origins(service?: string): string[] {
    return [...(service === undefined ? this.#sharesByOrigin : (this.#sharesByService.get(nameKey(service)) ?? new Map())).keys()]
  }

  ofPeer(kind: Call['kind'], peer: string): readonly Revocation[] {
    if (kind === 'share') return this.#sharesByOrigin.get(peer) ?? []
    return [...new Set(['*', peer])].flatMap(each => this.#importsByPeer.get(each) ?? [])
  }

  /** Returns the revoked shares of an origin that apply at a service, including those for all services. */
  at(service: string, origin: string): Revocation[] {
    return [...new Set(['*', nameKey(service)])].flatMap(each => this.#sharesByService.get(each)?.get(origin) ?? [])
  }

  /** Returns the most specific revocation that closes the call, and the latest of equals. */
  closing(call: Call): Revocation | undefined {
    const candidates = call.kind === 'share' ? this.at(call.service, call.peer) : this.ofPeer('import', call.peer)
    return candidates
      .filter(each => closes(each, call))
      .sort(widestFirst)
      .at(-1)
  }

  lifting(calls: readonly Call[]): Revocations {
    const keyOf = ({ kind, service }: Call) => `${kind} ${service.endsWith('*') ? '*' : service}`
    const byService = Map.groupBy(calls, keyOf)
    const concerning = (revocation: Revocation) =>
      revocation.service.endsWith('*')
        ? calls.filter(each => each.kind === revocation.kind)
        : [keyOf(revocation), `${revocation.kind} *`].flatMap(key => byService.get(key) ?? [])
    const remaining = (each: Revocation) =>
      concerning(each).reduce<Revocation | undefined>((rest, call) => rest && afterLift(rest, call), each)
    return this.#with(this.all.flatMap(each => remaining(each) ?? []))
  }

  /** A new revocation also ends the earlier exceptions that it covers. Repeating a revocation keeps its author and its time. */
  adding(added: readonly Revocation[]): Revocations {
    if (added.length === 0) return this
    const news = new Revocations(added)
    const isOverridden = (kind: Call['kind'], exception: Calls) =>
      news.ofPeer(kind, exception.peer).some(each => covers(each, exception) && !each.except?.some(open => commonCalls(open, exception)))
    const keyOf = (each: Revocation) => `${callKey(each)} ${JSON.stringify(each.scope)}`
    const byKey = new Map(added.map(each => [keyOf(each), each]))
    const kept = this.all.flatMap(stored => {
      const next = byKey.get(keyOf(stored))
      if (next && !isSameJson(next.except, stored.except)) return []
      byKey.delete(keyOf(stored))
      const except = stored.except?.filter(each => !isOverridden(stored.kind, each))
      const updated = { ...stored, except: except?.length ? except : undefined, ...(next && { former: next.former }) }
      return isSameJson(updated, stored) ? stored : updated
    })
    return this.#with([...kept, ...byKey.values()])
  }

  /** Discards the former terms of a peer's shares. They were not meant for a later peer of that name. */
  withoutTermsOf(peer: string): Revocations {
    return this.#with(this.all.map(each => (each.peer === peer && each.former ? { ...each, former: undefined } : each)))
  }

  changesSince(before: Revocations): RevocationChanges {
    if (before === this) return { added: [], removed: [] }
    const [old, next] = [new Set(before.all), new Set(this.all)]
    return { added: this.all.filter(each => !old.has(each)), removed: before.all.filter(each => !next.has(each)) }
  }

  #with(all: readonly Revocation[]): Revocations {
    return all.length === this.all.length && all.every((each, at) => each === this.all[at]) ? this : new Revocations(all)
  }
}
