/**
 * Makes an Envoy close TCP connections after a revocation. Envoy applies new rules only to new connections, and closes open ones only when
 * their upstream host fails an active health check. So the cluster of a TCP service health-checks a listener of the same Envoy. That
 * listener fails the check briefly when the agent requests it, and when an intention expires. Envoy cannot select connections by caller, so
 * all connections of the service are closed.
 */
import type { CallerRules } from '../authorization/authorize.ts'
import type { CalledName } from '../authorization/called-name.ts'
import { expiryMsOf } from '../config/intention-entry.ts'
import type { Plan, SidecarPlan } from '../plan/plan.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { nameKey } from '../names/service-name.ts'
import type { Configuration } from './configuration.ts'
import { httpManager, scriptFilter, scriptOfRoute } from './filters.ts'
import { addressAt, extension, type Json } from './forms.ts'
import { connectionRule, requestRule, type Condition } from './request-rules.ts'
import { anyPath, routeTable } from './routes.ts'

/** Name of the route table. No service can have this name. */
export const revocationRoutes = '?revocations'

/** The services whose open connections must be closed. Each revocation is a new object. */
export interface Revoked {
  services: ReadonlySet<string>
  serial: number
}

/** The plans that authorize callers, by service. */
export function servedBy(plan: Plan): Map<string, SidecarPlan> {
  if (plan.kind !== 'sidecar') return new Map()
  return new Map(plan.self.kind === 'sidecar' ? [[plan.self.service, plan]] : [...plan.linked].map(([name, own]) => [name, own.plan]))
}

/** True if `now` may deny a call that `before` allowed. `now` is undefined for a service that is no longer served. */
export function revokes(before: SidecarPlan, now: SidecarPlan | undefined): boolean {
  if (now === undefined || (before.self.transparent?.isPermissive && !now.self.transparent?.isPermissive)) return true
  for (const [realm, { pems }] of before.inboundRoots) if (pems.some(pem => !now.inboundRoots.get(realm)?.pems.includes(pem))) return true
  for (const [name, called] of now.calledNames) if (narrowsCalled(before.calledNames.get(name), called, before.l7)) return true
  if (before.authorizer === now.authorizer) return false
  const sides = now.authorizer.callerRules()
  return before.authorizer.callerRules().some(side => {
    const next = sides.find(each => each.trustDomain === side.trustDomain && each.partition === side.partition)
    const [was, is] = [ruleReader(side, before.l7), next ? ruleReader(next, before.l7) : () => false]
    const names = [...side.named, ...(next?.named ?? [])].flatMap(({ spellings }) => [...spellings.keys()])
    const narrows = (name: string, isExact: boolean) => {
      const [old, rule] = [was(name, isExact), is(name, isExact)]
      return old !== false && rule !== true && JSON.stringify(old) !== JSON.stringify(rule)
    }
    return ['*', ...names].some(name => narrows(name, true) || narrows(name, false))
  })
}

/** True if the intentions of a name that is routed here may deny a call that they allowed. */
function narrowsCalled(before: CalledName | undefined, now: CalledName, l7: boolean): boolean {
  if (before === undefined || before === now) return false
  return [...before.sources, ...now.sources].some(({ peer, name }) => {
    const [old, rule] = [before, now].map(called => {
      const source = called.ruleOf(peer!, name)?.source
      return source === undefined || (l7 ? requestRule(source, false, true) : connectionRule(source))
    })
    return old !== false && rule !== true && JSON.stringify(old) !== JSON.stringify(rule)
  })
}

/**
 * Returns a function that looks up the rule for a caller's name. With `isExact` false, it looks up the rule for a caller whose name differs
 * in case from every source.
 */
function ruleReader(side: CallerRules, l7: boolean): (name: string, isExact: boolean) => Condition {
  const groups = new Map(side.named.map(group => [nameKey([...group.spellings.keys()][0]!), group]))
  return (name, isExact) => {
    const group = groups.get(nameKey(name))
    const source = (isExact ? group?.spellings.get(name) : undefined) ?? group?.others ?? side.otherwise
    return source === undefined ? side.defaultAllow : l7 ? requestRule(source, side.defaultAllow, true) : connectionRule(source)
  }
}

/** An abstract socket needs no port and no file. Its name is unique among the Envoys of a network namespace. */
function socketOf({ around }: Configuration, { trustDomain, partition, proxyId, listen }: Self): Json {
  const id = around.digest([trustDomain, partition, proxyId, listen])
  return addressAt({ address: '', port: 0, socketPath: `@isthmus-revocations-${id}` })
}

const pathOf = (service: string) => `/${encodeURIComponent(service)}`

/** Cluster fields that close a TCP service's connections on a revocation. Each of its endpoints also needs `checkedAt`. */
export function closingOnRevocation(service: string): Json {
  const interval = '0.25s'
  const check = {
    http_health_check: { host: 'revocations', path: pathOf(service) },
    interval,
    no_traffic_interval: interval,
    timeout: '1s',
    healthy_threshold: 1,
    // A 503 marks the host unhealthy at once, whatever the threshold. Timeouts of an overloaded Envoy must not close connections.
    unhealthy_threshold: 1_000_000_000,
    transport_socket_match_criteria: { plaintext: true },
  }
  const plaintext = extension('raw_buffer', 'transport_sockets.raw_buffer.v3.RawBuffer')
  return {
    health_checks: [check],
    transport_socket_matches: [{ name: 'revocations', match: { plaintext: true }, transport_socket: plaintext }],
    close_connections_on_host_health_failure: true,
    ignore_health_on_host_removal: true,
  }
}

/** Endpoint fields that direct the health check to the revocation listener. `self` must describe the Envoy itself. */
export function checkedAt(into: Configuration, self: Self): Json {
  return { health_check_config: { address: socketOf(into, self) } }
}

/** Adds the listener that answers the health checks, if the Envoy has or had a TCP service. */
export function addRevocations(into: Configuration, plan: Plan, revoked: Revoked | undefined): void {
  const served = servedBy(plan)
  // A terminating gateway always keeps the listener, to close the connections of its last TCP service after that is unlinked.
  if ([...served.values()].every(each => each.l7) && plan.self.kind !== 'terminating-gateway') return
  const name = 'isthmus_revocations'
  const manager = httpManager({ ...plan.self, accessLogs: undefined }, name, revocationRoutes, [scriptFilter], { tracing: undefined })
  into.put('listener', { name, address: socketOf(into, plan.self), filter_chains: [{ filters: [manager] }] })
  const expiriesOf = (service: string) =>
    (served.get(service)?.intentions ?? []).filter(connectionRule).map(expiryMsOf).filter(Number.isFinite)
  const table = () => {
    const routes = [...new Set([...served.keys(), ...(revoked?.services ?? [])])].flatMap(service => {
      const expiries = expiriesOf(service)
      const isRevoked = revoked?.services.has(service) === true
      if (!isRevoked && expiries.length === 0) return []
      return [{ match: { path: pathOf(service) }, ...passing, typed_per_filter_config: scriptOfRoute(script(isRevoked, expiries)) }]
    })
    // Name the last route after a digest of the rules, so that a later xDS stream can tell whether they have changed in between.
    const rules = [...served].map(([service, own]) => [service, own.self.defaultAction, own.intentions, [...own.inboundRoots.keys()]])
    const version = into.around.digest([rules, revoked?.serial])
    return routeTable(revocationRoutes, [...routes, { name: version, match: anyPath, ...passing }])
  }
  // Each new version of the table restarts its scripts, which close the connections again during a revocation. So only a changed expiry
  // updates the table then. It cannot wait, because the agent may be down by the end of the revocation.
  const inputs = revoked ? [revoked, JSON.stringify([...served.keys()].map(expiriesOf))] : [...served.values()].map(each => each.authorizer)
  into.add('routes', revocationRoutes, table, inputs)
}

const passing = { direct_response: { status: 200 } }

/**
 * Returns the Lua script that answers the health check. Only a change from passing to failing closes connections, so the check passes for a
 * while before it fails. That delay also lets the new rules apply before callers reconnect. Both phases last longer than the check
 * interval, because each endpoint is checked separately.
 */
function script(isRevoked: boolean, expiriesMs: readonly number[]): string {
  return `
local is_due, expiries, checked = ${isRevoked}, { ${expiriesMs.join(', ')} }, os.time() * 1000
local fails_from, fails_until

function envoy_on_request(request)
  local now = request:timestamp(EnvoyTimestampResolution.MILLISECOND)
  for _, expiry in ipairs(expiries) do is_due = is_due or (checked < expiry and expiry <= now) end
  checked = now
  if is_due then is_due, fails_from, fails_until = false, now + 400, nil end
  if fails_from and now >= fails_from then fails_from, fails_until = nil, now + 400 end
  if fails_until and now < fails_until then request:respond({ [':status'] = '503' }, '') end
end
`
}
