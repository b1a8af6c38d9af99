/**
 * Applies the intentions of the name that a partner has called to requests that are routed to another service. They can only refuse: the
 * target's own intentions must allow the request too, and decide alone for a caller that the called name's entry does not match.
 * A mesh gateway applies them if it terminates TLS. Otherwise the target's sidecar does, by the TLS server name.
 */
import type { ServiceIntentions } from '../config/intention-entry.ts'
import type { HttpFacts } from '../match/http-facts.ts'
import type { Intentions } from '../snapshot/snapshot.ts'
import { compileOrigin, groupByPeer, type CallerRule, type Decision } from './authorize.ts'
import { sourcesOf } from './intention-sources.ts'

/**
 * Returns the sources that follow a call to another service. The `*` entry is not among them, because it applies at the target anyway. JWT
 * requirements are left out, because only the sidecars of the called service have the keys.
 */
export function calledSources(entry: ServiceIntentions | undefined, sources = entry?.sources ?? []): Intentions['sources'] {
  const ofPeers = sources
    .filter(each => each.peer)
    .map(each => Object.assign({}, each, { permissions: each.permissions?.map(({ jwt: _jwt, ...permission }) => permission) }))
  return entry ? sourcesOf({ ...entry, jwt: undefined }, ofPeers) : []
}

export class CalledName {
  readonly #sources: ReadonlyMap<string, Intentions['sources']>
  readonly #byPeer = new Map<string, (caller: string) => CallerRule>()

  constructor(sources: Intentions['sources']) {
    this.#sources = groupByPeer(sources)
  }

  /** Returns undefined if no source matches the caller. */
  ruleOf(peer: string, caller: string): CallerRule | undefined {
    const sources = this.#sources.get(peer)
    if (sources === undefined) return undefined
    if (!this.#byPeer.has(peer)) this.#byPeer.set(peer, compileOrigin(sources, peer, { defaultAction: 'deny', httpLike: true }))
    const rule = this.#byPeer.get(peer)!(caller)
    return rule.source && rule
  }

  /** Returns the decision if it refuses the request, or the connection if there is no request. */
  refusal(peer: string, caller: string, request: HttpFacts | undefined): Decision | undefined {
    const decision = this.ruleOf(peer, caller)?.authorize(request)
    return decision?.allow ? undefined : decision
  }
}
