/**
 * Configures how an Envoy accepts calls for one service, as its sidecar or as a terminating gateway: TLS, the intentions, and forwarding to
 * a cluster.
 */
import { compareText } from '../../lib/collections/order.ts'
import { limitedBy } from '../authorization/permission.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { allowedNames } from './allowed-names.ts'
import { forwardedHostHeaders } from '../match/host-rewrite.ts'
import { calledRules } from './called-names.ts'
import { callerHeader, removingForgedCallers, truthfulHeaders } from './caller-header.ts'
import type { Configuration } from './configuration.ts'
import { alpnOf, httpManager, rbacFilter, scriptFilter, scriptOfRoute, tcpProxy, tracingOf } from './filters.ts'
import { extension, regex, seconds, typed, type Json } from './forms.ts'
import type { Guards } from './escape-hatches.ts'
import { hostFilter } from './host-script.ts'
import { notingOverrides } from './override-script.ts'
import { pathScript, plainPath } from './path-forms.ts'
import { instanceLimitOf, RateLimits } from './rate-limits.ts'
import { callerGroups, rbacRules, type Judged } from './rbac.ts'
import { anyPath, closingLogins, routeTable, withTimeout } from './routes.ts'
import { addCallerRoots, serverTls } from './tls.ts'
import { notingTokens, tokenProviders } from './tokens.ts'
import { reportingUnreached } from './unreached-app.ts'

/** The destination of allowed calls. */
export interface Onward {
  cluster: string
  /** Name of the route configuration. */
  routes: string
  stats: string
  /** Additional fields for the action of each route. */
  action?: Json
  /** Request timeout that replaces the proxy's own. */
  requestTimeoutMs?: number | undefined
}

export class Callers {
  /** The inputs that the filters depend on. */
  readonly from: readonly unknown[]
  readonly #into: Configuration
  readonly #plan: SidecarPlan
  readonly #isRevoked: boolean
  readonly #tls: Json
  readonly #tokens: Json[]
  readonly #tracing: Json | undefined

  /**
   * `suffix` is appended to the names of the secrets `leaf` and `callers`. `isRevoked`: open connections may carry calls that are no longer
   * allowed.
   */
  constructor(into: Configuration, plan: SidecarPlan, isRevoked: boolean, suffix = '') {
    const { self, authorizer, jwtProviders } = plan
    this.#into = into
    this.#plan = plan
    this.#isRevoked = isRevoked && plan.l7
    const names = plan.l7 ? undefined : allowedNames(authorizer.callerRules(), into.problems)
    const roots = [...new Set(plan.inboundRoots.values())].sort((a, b) => compareText(a.peer, b.peer))
    this.#tls = serverTls(alpnOf(self.protocol), addCallerRoots(into, `callers${suffix}`, roots, names), self.incomingTls, `leaf${suffix}`)
    this.#tokens = plan.l7 ? notingTokens(tokenProviders(into, jwtProviders)) : []
    this.#tracing = tracingOf(into, self)
    this.from = [self, authorizer, this.#isRevoked, ...jwtProviders.values(), ...plan.calledNames.values()]
  }

  /** Adds the routes to the configuration at once, and returns a function that builds the filter chain. */
  chain(onward: Onward): () => Json {
    const { self, authorizer, calledNames, l7 } = this.#plan
    const from = [self, authorizer, JSON.stringify(onward), ...calledNames.values()]
    if (l7) this.#into.add('routes', onward.routes, () => this.#routes(onward), from)
    return () => ({
      // Envoy cannot abort in-flight requests at once. Renaming the filter chain drains it, so that they end within Envoy's drain time.
      name: this.#isRevoked ? `revoked ${onward.routes}` : undefined,
      filters: l7 ? [...limitOf(self), ...this.#forRequests(onward)] : this.#forBytes(onward),
      transport_socket: this.#tls,
    })
  }

  /**
   * Returns the authorization filters for a listener that has its own routes. The RBAC rules and the Lua script cannot be set per route
   * there, so they are in the filters, and the script runs for every path.
   */
  guards(): Guards {
    const { l7 } = this.#plan
    const ofRequests = () => [
      ...this.#tokens,
      extension(scriptFilter['name'] as string, 'filters.http.lua.v3.Lua', { default_source_code: { inline_string: this.#script() } }),
      extension(rbacFilter, 'filters.http.rbac.v3.RBAC', { rules: this.#rules('unusual') }),
      ...instanceLimitOf(this.#plan.self),
      ...this.#forHost(),
    ]
    return {
      transport_socket: this.#tls,
      ofConnections: this.#ofConnections(),
      ofRequests: l7 ? ofRequests() : undefined,
      manager: this.#naming(),
      normalization: normalizationOf(this.#plan.self),
    }
  }

  #rules(judged: Judged): Json {
    return rbacRules(this.#plan.authorizer.callerRules(), judged, this.#into.around, calledRules(this.#plan, judged !== 'connection'))
  }

  #ofConnections(): Json {
    const rules = this.#rules('connection')
    return extension('envoy.filters.network.rbac', 'filters.network.rbac.v3.RBAC', { stat_prefix: 'connect_authz', rules })
  }

  #forBytes({ stats, cluster }: Onward): Json[] {
    const { self } = this.#plan
    const toApp = { idle_timeout: seconds(self.localIdleTimeoutMs), max_connect_attempts: undefined }
    return [this.#ofConnections(), ...limitOf(self), tcpProxy(self, stats, cluster, toApp)]
  }

  #forRequests({ stats, routes }: Onward): Json[] {
    // The script and the RBAC rules are set per route. The filter's own rules are empty, so a request without a route's rules is denied.
    const filters = [
      ...this.#tokens,
      scriptFilter,
      extension(rbacFilter, 'filters.http.rbac.v3.RBAC', { rules: {} }),
      ...new RateLimits(this.#plan).filters(),
      ...this.#forHost(),
    ]
    return [
      httpManager(this.#plan.self, stats, routes, filters, {
        ...this.#naming(),
        ...normalizationOf(this.#plan.self),
        ...this.#tracing,
        ...reportingUnreached,
      }),
    ]
  }

  #forHost(): Json[] {
    const { hostHeader, appHost } = this.#plan.self
    const host = hostHeader ?? appHost
    return host === undefined ? [] : [hostFilter(host)]
  }

  get #hasPeers(): boolean {
    return [...this.#plan.inboundRoots.values()].some(({ peer }) => peer !== '')
  }

  #script(): string {
    const script = this.#limitsRequests ? notingOverrides(pathScript) : pathScript
    return this.#hasPeers ? removingForgedCallers(script, this.#plan.self) : script
  }

  /** True if some caller's permissions limit paths or methods. Only then does every request need a script. */
  get #limitsRequests(): boolean {
    const { authorizer, calledNames } = this.#plan
    const sources = [
      ...callerGroups(authorizer.callerRules()).map(each => each.source),
      ...[...calledNames.values()].flatMap(each => each.sources),
    ]
    return sources.some(each => limitedBy(each?.permissions))
  }

  #naming(): Json {
    return {
      // Only a gateway that forwards a peer's call may supply this header, so without peers the caller's value is discarded.
      forward_client_cert_details: this.#hasPeers ? 'APPEND_FORWARD' : 'SANITIZE_SET',
      set_current_client_cert_details: {
        subject: true,
        ...(!this.#plan.self.omitsCerts && { cert: true, chain: true }),
        dns: true,
        uri: true,
      },
    }
  }

  #routes({ cluster, routes, action, requestTimeoutMs }: Onward): Json {
    const { self } = this.#plan
    const timeoutMs = requestTimeoutMs ?? (self.isLocalRequestTimeoutDefault ? undefined : self.localRequestTimeoutMs)
    const route = {
      cluster,
      ...withTimeout(timeoutMs),
      idle_timeout: seconds(self.localIdleTimeoutMs),
      ...action,
      ...(self.hostHeader && { auto_host_rewrite: undefined }),
    }
    const limits = new RateLimits(this.#plan)
    const rules = (judged: Judged) => ({
      [rbacFilter]: typed('filters.http.rbac.v3.RBACPerRoute', { rbac: { rules: this.#rules(judged) } }),
      ...limits.ofRoute(judged),
    })
    const common = {
      route,
      request_headers_to_remove: [...(self.hidesClientCert ? [callerHeader] : []), ...(self.isOnlyHost ? forwardedHostHeaders : [])],
    }
    const plain = {
      ...common,
      typed_per_filter_config: { ...(this.#limitsRequests && scriptOfRoute(notingOverrides())), ...rules('plain') },
    }
    const unusual = { ...common, match: anyPath, typed_per_filter_config: { ...scriptOfRoute(this.#script()), ...rules('unusual') } }
    const logins = closingLogins(self.protocol, unusual).slice(0, -1)
    const matches = this.#hasPeers ? truthfulHeaders(self).map(each => ({ ...regex(plainPath), headers: [each] })) : [regex(plainPath)]
    return routeTable(routes, [...logins, ...matches.map(match => Object.assign({ match }, plain)), unusual], limits.ofHost())
  }
}

function normalizationOf({ requestNormalization: settings }: Self): Json | undefined {
  return (
    settings && {
      normalize_path: !settings.insecureDisablePathNormalization,
      merge_slashes: settings.mergeSlashes,
      path_with_escaped_slashes_action: settings.pathWithEscapedSlashesAction || undefined,
      common_http_protocol_options: { headers_with_underscores_action: settings.headersWithUnderscoresAction || undefined },
    }
  )
}

export function limitOf({ maxInboundConnections: max_connections }: Self): Json[] {
  const members = { stat_prefix: 'inbound_connection_limit', max_connections }
  return max_connections > 0
    ? [extension('envoy.filters.network.connection_limit', 'filters.network.connection_limit.v3.ConnectionLimit', members)]
    : []
}
