/** What the servers of one cluster ask each other over their node ports, besides passing requests on: what each has only in its memory. */
import * as z from 'zod'
import { resources } from '../mesh/acl/authorizer.ts'
import { Tap } from '../mesh/records/tap.ts'
import { RefusedProxy } from './traffic-report.ts'

export const serverApi = {
  /** {} -> ServerState. */
  state: '/servers/state',
  /** {} -> RecordedDenials. */
  denials: '/servers/denials',
  /** {} -> HeardProxies (traffic-report.ts). */
  traffic: '/servers/traffic',
  /** OpenTaps -> {}. From the leading server. */
  taps: '/servers/taps',
  /** ConcernedProxies -> ProxyStreams. */
  confirmations: '/servers/confirmations',
  /** Confirmation -> {}. A proxy has sent it to another server than the one that asked. */
  confirmation: '/servers/confirmation',
  /** NameChange (name-subscriptions.ts) -> NamesChanged. A proxy has sent it to another server than the one with its stream. */
  names: '/servers/names',
} as const

/** In the body of each call but `state`: the partition that it is about; absent for the default one. */
export const OfPartition = z.object({ partition: z.string().optional() })

export const OpenTaps = z.object({ taps: z.array(z.object({ service: z.string(), tap: Tap })) })
export type OpenTaps = z.infer<typeof OpenTaps>

/** `services` may have `*`. It does not cover mesh gateways. */
export const ConcernedProxies = z.object({
  revision: z.number(),
  services: z.array(z.string()),
  meshGateways: z.boolean(),
  /** Imports have changed, so client-only sidecars are concerned, too. */
  ofImports: z.boolean().optional(),
})
export type ConcernedProxies = z.infer<typeof ConcernedProxies>

export const Confirmation = z.object({ ask: z.string() })

export const NamesChanged = z.object({ isAccepted: z.boolean() })

export const ProxyStream = RefusedProxy.extend({
  accessorId: z.string(),
  /** The streams of one process have the same. */
  process: z.string(),
  nodeId: z.string(),
  isEnvoy: z.boolean(),
  /** Only for `ofImports`: the targets in its snapshot that no import allows. */
  refusedImports: z.array(z.object({ service: z.string(), peer: z.string() })).optional(),
  /** `unable`: the proxy or its client agent is of a release that does not confirm. */
  state: z.enum(['confirmed', 'pending', 'overdue', 'unable']),
})
export type ProxyStream = z.infer<typeof ProxyStream>

export const ProxyStreams = z.object({ streams: z.array(ProxyStream), refused: z.array(RefusedProxy) })
export type ProxyStreams = z.infer<typeof ProxyStreams>

export const ServerState = z.object({
  /** Since it was last certain to know everything; see `Store.lagMs`. */
  lagMs: z.number().nonnegative(),
  revision: z.number().int().nonnegative(),
  /** False if another server leads and does not answer this one. */
  reachesLeader: z.boolean().default(true),
})
export type ServerState = z.infer<typeof ServerState>

const Permission = z.object({
  resource: z.enum(resources),
  access: z.enum(['read', 'list', 'write']),
  name: z.string().optional(),
  of: z.enum(['all', 'any']).optional(),
})

/** For the report of ACLs. */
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
      /** The caller is a proxy with a certificate of this cluster. */
      certificateUntilMs: z.number().optional(),
    }),
  ),
  /** Calls between services that no intention matches. */
  calls: z.array(z.object({ source: z.string(), destination: z.string(), lastMs: z.number().optional() })),
})
export type RecordedDenials = z.infer<typeof RecordedDenials>
