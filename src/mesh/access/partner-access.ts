/**
 * Answers which calls a partner can make to a name, from the name's compiled routes and the authorizer's rules at each target. Lists,
 * terms, reports and revocations all use this answer. It does not consider exports or health.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import {
  EffectiveAccess,
  type Access,
  type AccessContext,
  type Caller,
  type IntentionEntries,
  type Origin,
} from '../authorization/effective-access.ts'
import { expiryMsOf, type Permission } from '../config/intention-entry.ts'
import { protocolOf } from '../config/protocol.ts'
import { stricterQuota, type Quota } from '../config/quotas.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { compileChain } from '../routing/discovery-chain-compiler.ts'
import type { DiscoveryChain } from '../routing/discovery-chain.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import { mayMatchBoth, routesOf, type PartnerRoute } from './partner-routes.ts'
import { coversShare } from './route-samples.ts'
import type { Membership } from '../routing/own-name.ts'

export interface RoutedEntries extends IntentionEntries {
  /** Returns undefined for a name whose calls go only to its own instances. */
  chain?: ((name: string) => DiscoveryChain | undefined) | undefined
  /** True for a service that no proxy serves. */
  isUnserved?: (service: string) => boolean
}

/** The access of a caller on one route. */
export interface RouteAccess extends PartnerRoute {
  /** The decision of the target's sidecars. Undefined if no call reaches one. */
  atTarget: Access | undefined
  /** The rules that a request on this route must pass: the called name's, if it applies, and the target's. */
  rules: Access[]
  /** The rules that refuse some requests, without a target's rule that adds nothing to the called name's. */
  restricting: Access[]
  isOpen: boolean
}

export interface NameAccess {
  name: string
  caller: Caller
  /** The decision of the called name's own sidecars. */
  own: Access
  /** The routes that the caller's requests can take while all targets are healthy. */
  routes: RouteAccess[]
  failovers: RouteAccess[]
  /** The routes to other services that only refused requests match. They are closed only if a proxy applies the called name's rule. */
  unshared: PartnerRoute[]
  /** True if any call may pass. */
  isOpen: boolean
  /** The rule that describes exactly which requests pass. Undefined if none passes, or if that depends on the route. */
  exact: Access | undefined
  /** When the last open route closes. */
  expiresAt: string | undefined
  /** The quota at the called service, or else on the first route whose target accepts the caller. */
  limits: Quota | undefined
}

/** Adapts a lookup of config entries. The groups of `place` are read again with `get`, which may return other versions of them. */
export function routedEntries(get: EntrySet['get'], place: { partition: string; datacenter: string } & Membership): RoutedEntries {
  const entries = {
    partition: place.partition,
    router: (name: string) => get('service-router', name),
    splitter: (name: string) => get('service-splitter', name),
    resolver: (name: string) => get('service-resolver', name),
    serviceDefaults: (name: string) => get('service-defaults', name),
    proxyDefaults: () => get('proxy-defaults', 'global'),
    samenessGroup: (name: string) => get('sameness-group', name),
    groups: () => place.groups?.().flatMap(({ name }) => get('sameness-group', name) ?? []) ?? [],
    hasPeering: place.hasPeering,
  }
  const chains = new Map<string, DiscoveryChain | undefined>()
  return {
    intentions: name => get('service-intentions', name),
    protocol: name => protocolOf(entries.serviceDefaults(name), entries.proxyDefaults()),
    chain(service) {
      if (!chains.has(service)) {
        const hasChain = entries.router(service) ?? entries.splitter(service) ?? entries.resolver(service)
        const compiled = hasChain && compileChain({ service, datacenter: place.datacenter, trustDomain: '' }, entries)
        chains.set(service, compiled?.ok ? compiled.chain : undefined)
      }
      return chains.get(service)
    },
  }
}

/** The entries must not change while an instance is in use. */
export class PartnerAccess {
  readonly entries: RoutedEntries
  /** The access to services themselves, without routes. */
  readonly direct: EffectiveAccess

  constructor(entries: RoutedEntries, context?: AccessContext) {
    this.entries = entries
    this.direct = new EffectiveAccess(entries, context)
  }

  /** For a caller of this cluster, whose own sidecar chooses the target, the result describes the service of that name. */
  of(caller: Caller, name: string): NameAccess {
    const own = this.direct.of(caller, name)
    const written = routesOf(name, caller.peer ? this.entries.chain?.(name) : undefined)
    const found = written.map(each => this.#onRoute(each, caller, name))
    const all = found.filter(each => each !== undefined)
    const routes = all.filter(each => !each.isFailover)
    const open = routes.filter(each => each.isOpen)
    const ends = open.map(({ rules }) => rules.toSorted((a, b) => endMsOf(a) - endMsOf(b))[0]!)
    return {
      name,
      caller,
      own,
      routes,
      failovers: all.filter(each => each.isFailover),
      unshared: written.filter((_, i) => found[i] === undefined),
      isOpen: open.length > 0,
      exact: open.length === routes.length ? exactRule(routes) : undefined,
      expiresAt: ends.sort((a, b) => endMsOf(b) - endMsOf(a))[0]?.source?.expiresAt,
      limits: (open.find(each => isSameName(each.target, name)) ?? open[0])?.rules.map(each => each.source?.limits).reduce(stricterQuota),
    }
  }

  /** Returns the access of each caller of the origin that the intentions of the name and of its targets can tell apart. */
  ofOrigin(origin: Origin, name: string): NameAccess[] {
    return this.direct.callersOf([name, ...this.otherTargets(name)], origin).map(caller => this.of(caller, name))
  }

  /** Returns the other local services to which calls to the name are routed or fail over. */
  otherTargets(name: string): string[] {
    const targets = routesOf(name, this.entries.chain?.(name)).filter(({ target }) => target !== '' && !isSameName(target, name))
    return [...new Map(targets.map(({ target }) => [nameKey(target), target])).values()]
  }

  /** Returns undefined for a route to another service that none of the shared requests can take. */
  #onRoute(route: PartnerRoute, caller: Caller, name: string): RouteAccess | undefined {
    const { target, match, isFailover, editsRequests, plan } = route
    const atName = isSameName(target, name) ? undefined : this.direct.acrossRoutes(caller, name)
    const hasPaths = atName?.requests === 'some' && atName.source!.permissions?.length
    if (hasPaths && !allowingPermissions(atName).some(({ http = {} }) => mayMatchBoth(http, match))) return undefined
    const atTarget = target === '' || this.entries.isUnserved?.(target) ? undefined : this.direct.of(caller, target)
    const rules = [atName, atTarget].filter(each => each !== undefined)
    const isOpen = atTarget !== undefined && rules.every(each => each.requests !== 'none')
    const restricting = rules.filter(each => each.requests === 'some')
    const isRepeated = () => !editsRequests && isSameJson(requestRules(atName!), requestRules(atTarget!))
    if (restricting.length === 2 && (isRepeated() || coversShare(route, atName!, atTarget!))) restricting.pop()
    return { target, match, isFailover, editsRequests, plan, atTarget, rules, restricting, isOpen }
  }
}

/** True if a call passes at the name's own sidecars, on a route, or after a failover. */
export function passesAnywhere({ own, isOpen, failovers }: NameAccess): boolean {
  return own.requests !== 'none' || isOpen || failovers.some(each => each.isOpen)
}

/** Returns the permissions whose requests pass. In audit mode, that includes the denying ones. */
export function allowingPermissions({ source }: Access): Permission[] {
  return source?.permissions?.filter(each => each.action === 'allow' || source.audit) ?? []
}

/** Returns everything about a rule that decides which requests pass, for comparing rules. */
export function requestRules({ requests, source, isAudited }: Access): unknown {
  return requests === 'some' ? [source?.permissions, source?.jwt, isAudited] : requests
}

/** True if an intention on one of the routes names this caller, so that its access may differ from that of `*`. */
export function isNamed({ routes }: NameAccess): boolean {
  return routes.some(({ rules }) => rules.some(({ source }) => source !== undefined && source.name !== '*'))
}

function endMsOf({ source }: Access): number {
  return Math.min(source ? expiryMsOf(source) : Infinity, Number.MAX_SAFE_INTEGER)
}

/** All routes must be open. */
function exactRule(routes: readonly RouteAccess[]): Access | undefined {
  if (routes.some(each => each.editsRequests && each.restricting.includes(each.atTarget!))) return undefined
  const [first, ...others] = routes.flatMap(({ rules, restricting }) => (restricting.length > 0 ? restricting : rules))
  return others.every(each => isSameJson(requestRules(each), requestRules(first!))) ? first : undefined
}
