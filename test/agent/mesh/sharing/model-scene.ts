// A cluster for the model test of sharing: a real store, and the plans that its gateway and sidecars would get. No socket is opened.
import { ConfigEntries } from '../../../../src/agent/state/catalog/entries/config-entries.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { addGateway } from '../../../../src/agent/mesh/snapshots/gateway.ts'
import { addSidecar } from '../../../../src/agent/mesh/snapshots/sidecar.ts'
import { SnapshotBuilder } from '../../../../src/agent/mesh/snapshots/snapshot-builder.ts'
import { guestTrustDomain } from '../../../../src/mesh/names/guest-names.ts'
import { externalSni } from '../../../../src/mesh/names/sni.ts'
import { serviceId } from '../../../../src/mesh/names/spiffe.ts'
import { Peering } from '../../../../src/mesh/peering/peering.ts'
import { compile, resourceKey, type GatewayPlan, type Plan, type SidecarPlan } from '../../../../src/mesh/plan/plan.ts'
import { requestFacts } from '../../../../src/mesh/routing/forwarded.ts'
import { route } from '../../../../src/mesh/routing/routing.ts'
import { routeGuard } from '../../../../src/proxy/gateway/route-guard.ts'
import { east, own, World } from '../snapshots/world.ts'
import { operations, runOnHost } from './model-host.ts'

export const services = ['api', 'stock', 'spare']
export const callers = ['web@east', 'other@east', 'billing@acme']
export const requests = ['GET /v1/x', 'DELETE /v1/x', 'GET /admin', 'DELETE /admin']
const guestId = 'cccccccc-0000-0000-0000-000000000003'
const domains: Record<string, string> = { east, acme: guestTrustDomain(guestId) }

/** No command ever names `nobody`. */
export const calls = [...callers, 'nobody@east'].flatMap(caller =>
  services.flatMap(service =>
    requests.map(request => {
      const [[name, peer], [method, path]] = [caller.split('@'), request.split(' ')] as [[string, string], [string, string]]
      return { name, peer, service, method, path, text: `${caller} ${service} ${request}` }
    }),
  ),
)
export type Call = (typeof calls)[number]

/** The decision for each target of a call. The list is empty if the gateway refuses the connection. */
export type Decisions = { target: string; weight: number; passes: boolean }[]

export async function modelScene() {
  const world = await World.open()
  const { tables, store } = world
  await world.peer('east', east)
  await world.put(keys.peering('acme'), {
    ...Peering.parse({ id: guestId, name: 'acme', state: 'ACTIVE' }),
    guest: { cas: [], callers: [] },
  })
  await world.put(keys.trustBundle('acme'), { peer: 'acme', trustDomain: domains['acme'], rootPems: [], exportedPartition: '' })
  await world.entry({ kind: 'mesh', guests: { domain: 'partners.example' } })
  await world.entry({ kind: 'proxy-defaults', name: 'global', config: { protocol: 'http' } })
  await world.service({ service: 'gateway', kind: 'mesh-gateway', port: 8443 })
  for (const [at, name] of services.entries()) if (name !== 'api') await world.meshService(name, {}, 21_000 + at)
  await runOnHost(world, operations.shareApp('http://10.1.0.1:80', [], {}))
  for (const name of services) await world.importedProxies('east', name, [{ wan: '192.0.2.1' }])

  const plans = new Map<string, Plan>()
  function planOf(name: string, add: typeof addSidecar): Plan {
    const builder = new SnapshotBuilder()
    add(tables.instances(name).value[0]!, builder, world.context)
    return plans.set(name, compile(new Map(builder.finish().value.map(each => [resourceKey(each), each])), plans.get(name))!).get(name)!
  }

  /** Decides all `calls` with the plans and functions of the proxies on their way. */
  function decide(): Decisions[] {
    const gateway = planOf('gateway', addGateway) as GatewayPlan
    const sidecars = new Map(services.map(name => [name, planOf(`${name}-sidecar-proxy`, addSidecar) as SidecarPlan]))
    return calls.map(({ name, peer, service, method, path }) => {
      const request = requestFacts(method, path, [])
      const accepts = (target: string) => {
        const { authorizer } = sidecars.get(target)!
        const principal = authorizer.identify(serviceId(domains[peer]!, 'dc', name))
        return principal !== undefined && authorizer.authorize(principal, request).allow
      }
      const found = gateway.wan.get(externalSni(service, peer, own))
      if (!found && !gateway.guests.get(peer)?.exports.some(each => each === service || each === '*')) return []
      if (found && found.upstream === undefined) {
        const target = services[found.endpoints[0]!.port - 21_000]!
        const atName = sidecars.get(target)!.calledNames.get(service)?.ruleOf(peer, name)
        return [{ target, weight: 1, passes: accepts(target) && atName?.authorize(request).allow !== false }]
      }
      const chain = gateway.chains.get(service)
      const next = chain && route(chain.routing, request)!.next
      const resolvers = next?.kind === 'split' ? next.splits.map(each => each.resolver) : next && [next]
      const guard = routeGuard(() => gateway, service, { name, peer, isGuest: !found })
      return (resolvers?.map(each => chain!.resource.targets[each.targets[0]!]!) ?? [service]).map((upstream, at) => {
        const target = gateway.upstreams.get(upstream)!.resource.service
        const weight = next?.kind === 'split' ? (next.ends[at]! - (next.ends[at - 1] ?? 0)) / next.total : 1
        return { target, weight, passes: accepts(target) && !guard.refusal(request, target) }
      })
    })
  }
  return { world, tables, decide, configEntries: new ConfigEntries({ store, tables, datacenter: 'dc1' }) }
}
