/**
 * The discovery chain of a service: a graph of router, splitter and resolver nodes, and the targets of requests. It is created from config entries
 * (discovery-chain-compiler.ts), compiled for a proxy (routing.ts), and returned by the API. Only isthmus has `via`: the resolver entries that were followed on
 * the path to a node, so that `why` can name them.
 */
import * as z from 'zod'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { duration, withMeta } from '../../lib/shape.ts'
import { LoadBalancer } from '../config/entry-members.ts'
import { ResolverSubset, Route, Split } from '../config/routing-entry.ts'
import { MeshGatewayMode, TransparentProxy } from '../config/proxy-settings.ts'

export const defaultConnectTimeoutMs = 5000

export const ChainTarget = z.object({
  connectTimeoutMs: duration('ConnectTimeout'),
  id: z.string(),
  service: z.string(),
  serviceSubset: z.string().optional(),
  namespace: z.string().default('default'),
  /** For a target in a peer: the partition that has the peering. */
  partition: z.string().default('default'),
  /** Undefined for a target in a peer. */
  datacenter: z.string().optional(),
  peer: z.string().optional(),
  meshGateway: MeshGatewayMode.default({}),
  subset: ResolverSubset.default({}),
  transparentProxy: TransparentProxy.default({}),
  external: z.boolean().optional(),
  /** Undefined for a target in a peer, because the peer supplies the server name. */
  sni: z.string().optional(),
  name: z.string().optional(),
})
export type ChainTarget = z.infer<typeof ChainTarget>

const via = z.array(z.string()).default([])

const wireRoute = z.object({ definition: Route, nextNode: z.string() })
const wireSplit = z.object({ definition: Split, weight: z.number(), nextNode: z.string() })

const resolver = z.object({
  connectTimeoutMs: duration('ConnectTimeout'),
  requestTimeoutMs: duration('RequestTimeout', 'nanoseconds').optional(),
  default: z.boolean().optional(),
  target: z.string(),
  failover: z.object({ targets: z.array(z.string()) }).optional(),
})

const wireNode = z.object({
  type: z.enum(['router', 'splitter', 'resolver']),
  name: z.string(),
  routes: z.array(wireRoute).optional(),
  splits: z.array(wireSplit).optional(),
  resolver: resolver.optional(),
  loadBalancer: LoadBalancer.optional(),
})

export const ChainNode = wireNode.extend({
  routes: z.array(wireRoute.extend({ via })).optional(),
  splits: z
    .array(
      wireSplit.extend({
        via,
        /** The original split, before nested splitters were flattened: `service-splitter/sp[0]`. */
        entry: z.string().default(''),
        /** Equal for the splits that lead to the same service, here or in a peer. Absent if no other split could take over this one's calls. */
        group: z.number().int().optional(),
        /** True if the split is a fallback for the others in its group. The name is fixed by the proxies' caches. */
        isHeir: z.boolean().optional(),
      }),
    )
    .optional(),
})
export type ChainNode = z.infer<typeof ChainNode>

const wireChain = z.object({
  serviceName: z.string(),
  namespace: z.string().default('default'),
  partition: z.string().default('default'),
  datacenter: z.string(),
  customizationHash: z.string().optional(),
  /** The chain only leads to the service itself. */
  default: z.boolean().optional(),
  protocol: z.string(),
  serviceMeta: z.record(z.string(), z.string()).optional(),
  startNode: z.string(),
  nodes: z.record(z.string(), wireNode),
  targets: z.record(z.string(), ChainTarget),
})

export const DiscoveryChain = wireChain.extend({ nodes: z.record(z.string(), ChainNode), startVia: via })
export type DiscoveryChain = z.infer<typeof DiscoveryChain>

/** The response of the discovery chain API. */
export const ChainAnswer = z.object({
  chain: wireChain.extend({
    autoVirtualIps: withMeta(z.array(z.string()).nullable(), { wire: 'AutoVirtualIPs' }),
    manualVirtualIps: withMeta(z.array(z.string()).nullable(), { wire: 'ManualVirtualIPs' }),
  }),
})

/** Overrides in the body of a POST. */
export const ChainOverrides = z.object({
  overrideMeshGateway: MeshGatewayMode.default({}),
  overrideProtocol: z.string().optional(),
  overrideConnectTimeoutMs: duration('OverrideConnectTimeout').optional(),
})
export type ChainOverrides = z.infer<typeof ChainOverrides>

export function targetId({
  service,
  serviceSubset = '',
  datacenter,
  peer = '',
  partition,
}: Pick<ChainTarget, 'service' | 'serviceSubset' | 'datacenter' | 'peer' | 'partition'>): string {
  if (peer !== '') return `${service}.default.${partition}.external.${peer}`
  const name = `${service}.default.${partition}.${datacenter ?? ''}`
  return serviceSubset === '' ? name : `${serviceSubset}.${name}`
}

/** The targets of a resolver node, the preferred one first. Other nodes have none. */
export function targetIdsOf({ resolver }: ChainNode): string[] {
  return resolver ? [resolver.target, ...(resolver.failover?.targets ?? [])] : []
}

/**
 * Replaces the targets of each resolver by those that `edit` returns, which must be in `targets`. Returns the same object if nothing
 * changes.
 */
export function withTargetIds(chain: DiscoveryChain, edit: (ids: string[]) => string[], targets = chain.targets): DiscoveryChain {
  const edited = Object.entries(chain.nodes).flatMap(([key, node]) => {
    const before = targetIdsOf(node)
    const after = edit(before)
    if (isSameJson(before, after)) return []
    return [[key, { ...node, resolver: { ...node.resolver!, target: after[0]!, failover: { targets: after.slice(1) } } }] as const]
  })
  if (edited.length === 0) return chain
  const nodes = { ...chain.nodes, ...Object.fromEntries(edited) }
  const used = Object.values(nodes).flatMap(targetIdsOf)
  return { ...chain, nodes, targets: Object.fromEntries(used.map(id => [id, targets[id]!])) }
}
