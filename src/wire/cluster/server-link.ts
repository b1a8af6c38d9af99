/**
 * The calls between the servers of one cluster over their node ports, apart from forwarded requests. They exchange state that each server
 * holds only in memory.
 */
import * as z from 'zod'
import { resources } from '../../mesh/acl/authorizer.ts'
import { Tap } from '../../mesh/telemetry/tap.ts'
import { RefusedProxy } from '../proxies/traffic-report.ts'

export const serverApi = {
  /** {} -> ServerState. */
  state: '/servers/state',
  /** {} -> RecordedDenials. */
  denials: '/servers/denials',
  /** {} -> HeardProxies (traffic-report.ts). */
  traffic: '/servers/traffic',
  /** OpenProblems -> ProblemReading (notified-problems.ts). The server that posts the problems asks the leader for them. */
  problems: '/servers/problems',
  /** OpenTaps -> {}. The leader tells the other servers which traffic taps are open. */
  taps: '/servers/taps',
  /** ConcernedProxies -> ProxyStreams. Asks a server which of its proxies that a change affects have confirmed the change. */
  confirmations: '/servers/confirmations',
  /** Confirmation -> {}. Forwards a confirmation that a proxy sent to a server other than the one that asked for it. */
  confirmation: '/servers/confirmation',
  /**
   * NameChange (name-subscriptions.ts) -> NamesChanged. Forwards a change that a proxy sent to a server other than the one with its stream.
   */
  names: '/servers/names',
} as const

/** Part of the body of every call except `state`: the partition that the call is about; absent for the default partition. */
export const OfPartition = z.object({ partition: z.string().optional() })

export const OpenTaps = z.object({ taps: z.array(z.object({ service: z.string(), tap: Tap })) })
export type OpenTaps = z.infer<typeof OpenTaps>

/** Selects the proxies that a change affects. `services` may contain `*`, which does not include mesh gateways. */
export const ConcernedProxies = z.object({
  revision: z.number(),
  services: z.array(z.string()),
  meshGateways: z.boolean(),
  /** Whether imports have changed, which also affects client-only sidecars. */
  ofImports: z.boolean().optional(),
})
export type ConcernedProxies = z.infer<typeof ConcernedProxies>

export const Confirmation = z.object({ ask: z.string() })

export const NamesChanged = z.object({ isAccepted: z.boolean() })

export const ProxyStream = RefusedProxy.extend({
  accessorId: z.string(),
  /** Id of the proxy's process. All streams of one process have the same id. */
  process: z.string(),
  nodeId: z.string(),
  isEnvoy: z.boolean(),
  /** See wire/snapshots/proxy-capabilities.ts. */
  capabilities: z.array(z.string()).optional(),
  /** Set only for `ofImports`: the targets in the proxy's snapshot that no import allows. */
  refusedImports: z.array(z.object({ service: z.string(), peer: z.string() })).optional(),
  /** Set only for `ofImports`: whether the app calls services by name, and so needs no registered upstreams. */
  callsByName: z.boolean().optional(),
  /** `unable` means that the proxy sends no confirmations. */
  state: z.enum(['confirmed', 'pending', 'overdue', 'unable']),
  /** True if the proxy enforces what it has confirmed, but its cache, or that of its agent, has older rules. */
  hasStaleCache: z.boolean().optional(),
})
export type ProxyStream = z.infer<typeof ProxyStream>

export const ProxyStreams = z.object({ streams: z.array(ProxyStream), refused: z.array(RefusedProxy) })
export type ProxyStreams = z.infer<typeof ProxyStreams>

export const ServerState = z.object({
  /** Time since the server was last known to be up to date with the store (`Store.lagMs`). */
  lagMs: z.number().nonnegative(),
  revision: z.number().int().nonnegative(),
  /** False if another server is the leader and does not respond to this one. */
  reachesLeader: z.boolean().default(true),
})
export type ServerState = z.infer<typeof ServerState>

const Permission = z.object({
  resource: z.enum(resources),
  access: z.enum(['read', 'list', 'write']),
  name: z.string().optional(),
  of: z.enum(['all', 'any']).optional(),
})

/** The denials that one server has recorded, for the ACL report. */
export const RecordedDenials = z.object({
  denials: z.array(
    z.object({
      accessorId: z.string(),
      from: z.string(),
      request: z.string(),
      permission: Permission.optional(),
      count: z.number(),
      firstMs: z.number(),
      lastMs: z.number(),
      /** Set if the caller is a proxy with a certificate of this cluster: when that certificate expires. */
      certificateUntilMs: z.number().optional(),
    }),
  ),
  /** Calls between services that no intention matches. */
  calls: z.array(z.object({ source: z.string(), destination: z.string(), lastMs: z.number().optional() })),
})
export type RecordedDenials = z.infer<typeof RecordedDenials>
