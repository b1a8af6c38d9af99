/**
 * Applies the intentions of the name that a partner has called to requests that are routed to another service. They can only refuse: the
 * target's own intentions must allow the request too, and decide alone for a caller that the called name's entry does not match.
 *
 * The target's sidecar learns the name from the TLS server name, or from the mesh gateway that has terminated TLS (called-header.ts). That
 * gateway applies the intentions itself, except for their JWT requirements and quotas.
 */
import { IntentionSource, providersOf, type ServiceIntentions } from '../config/intention-entry.ts'
import { precedenceOf } from '../config/intention.ts'
import type { StoredSource } from '../sharing/share-state.ts'
import type { Intentions, JwtProviderResource } from '../snapshot/snapshot.ts'
import { compileOrigin, groupByPeer, type CallerRule } from './authorize.ts'
import { sourcesOf } from './intention-sources.ts'

type Source = Intentions['sources'][number]

/** A restriction that an Envoy may be unable to enforce across a route. `paths` also stands for methods and headers. */
export type Term = 'paths' | 'jwt' | 'quota'

/** Describes a running proxy that should enforce a term of `name` on the peer's calls to `target`, but cannot. */
export type IncapableProxy = (route: {
  name: string
  target: string
  peer: string
  term: Term
}) => { text: string; refusesCalls: boolean } | undefined

export function needsJwt(source: Source | undefined): boolean {
  return source !== undefined && (source.jwt !== undefined || source.permissions?.some(each => each.jwt) === true)
}

export function withoutJwt({ jwt: _ofEntry, withJwt: _hidden, ...source }: Source): Source {
  return { ...source, permissions: source.permissions?.map(({ jwt: _jwt, ...permission }) => permission) }
}

/**
 * Returns the sources that follow a call to another service. JWT requirements move to `withJwt`: a proxy that does not know that field has
 * no keys for them, and would refuse every caller.
 *
 * The rules of the entry `*` apply at the target anyway, so they restrict nothing here. Only its derived denials do: web may be revoked for
 * all services except stock, and must not reach stock through the name api.
 */
export function calledSources(
  entryOf: (name: string) => ServiceIntentions | undefined,
  name: string,
  selected = (entry: ServiceIntentions): StoredSource[] => entry.sources.filter(each => each.peer),
): Source[] {
  const [own, wildcard] = [entryOf(name), name === '*' ? undefined : entryOf('*')]
  const ofWildcard = wildcard ? selected(wildcard) : []
  const revokedPeers = new Set(ofWildcard.flatMap(each => (each.revocation ? each.peer : [])))
  const unrestricted = ({ name: caller, peer }: StoredSource, destination: string): Source => ({
    ...IntentionSource.parse({ name: caller, peer, action: 'allow', precedence: precedenceOf(caller, destination) }),
    destination,
  })
  const compile = (entry: ServiceIntentions | undefined, sources: readonly StoredSource[]) =>
    sources.flatMap(each => {
      const isOfWildcard = entry === wildcard || each.copiedFrom?.name === '*'
      return isOfWildcard && !each.revocation ? unrestricted(each, entry!.name) : sourcesOf(entry!, [each])
    })
  const following = ofWildcard.filter(each => revokedPeers.has(each.peer))
  return [...compile(own, own ? selected(own) : []), ...compile(wildcard, following)].map(each =>
    needsJwt(each) ? Object.assign(withoutJwt(each), { withJwt: { jwt: each.jwt, permissions: each.permissions } }) : each,
  )
}

export function providersOfCalled(sources: readonly Source[]): string[] {
  return providersOf({ sources: sources.flatMap(each => each.withJwt ?? []) })
}

interface CalledOptions extends Omit<Intentions, 'sources'> {
  /** Default: true. */
  httpLike?: boolean
}

export class CalledName {
  /** The sources, with their JWT requirements. */
  readonly sources: readonly Source[]
  /** The providers that the sources name. Only the targets get them. */
  readonly jwtProviders: ReadonlyMap<string, JwtProviderResource>
  /** True if a route of the name gives its target another path or other headers than the caller has sent. */
  readonly editsRequests: boolean
  readonly #httpLike: boolean
  readonly #sourcesByPeer: ReadonlyMap<string, Source[]>
  readonly #byPeer = new Map<string, (caller: string) => CallerRule>()
  #withoutJwt: CalledName | undefined

  constructor(sources: readonly Source[], { jwtProviders = {}, editsRequests = false, httpLike = true }: CalledOptions = {}) {
    this.sources = sources.map(each => (each.withJwt ? { ...each, ...each.withJwt } : each))
    this.jwtProviders = new Map(Object.entries(jwtProviders))
    this.editsRequests = editsRequests
    this.#httpLike = httpLike
    this.#sourcesByPeer = groupByPeer(this.sources)
  }

  /** The same intentions for a mesh gateway, which leaves JWTs to the target. */
  get withoutJwt(): CalledName {
    return (this.#withoutJwt ??= new CalledName(this.sources.map(withoutJwt)))
  }

  /** Returns undefined if no source matches the caller. */
  ruleOf(peer: string, caller: string): CallerRule | undefined {
    const sources = this.#sourcesByPeer.get(peer)
    if (sources === undefined) return undefined
    if (!this.#byPeer.has(peer)) this.#byPeer.set(peer, compileOrigin(sources, peer, { defaultAction: 'deny', httpLike: this.#httpLike }))
    const rule = this.#byPeer.get(peer)!(caller)
    return rule.source && rule
  }
}
