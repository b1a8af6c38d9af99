/**
 * How the DNS server of an agent on another host learns names from a server. The agent asks for names as they are queried, and the server
 * watches those names from then on: one long call tells the agent about all of their changes. Answers are data, not DNS messages, so that
 * the agent applies its own `dns_config` and shuffles instances for each reply.
 */
import * as z from 'zod'
import { Freshness } from '../../mesh/peering/freshness.ts'
import { ServiceAddress } from '../../mesh/catalog/service.ts'

/**
 * What can be asked for. `service`, `connect` and `ingress`: instances; `virtual`: the virtual address of a service; `node`: its address and metadata.
 * The server does not watch the others (`volatileKinds`), so the agent asks again for each query.
 */
export const nameKinds = ['service', 'connect', 'ingress', 'virtual', 'node', 'peer-node', 'query', 'reverse', 'freshness'] as const
export type NameKind = (typeof nameKinds)[number]
export type InstanceKind = Extract<NameKind, 'service' | 'connect' | 'ingress'>
export const volatileKinds: ReadonlySet<NameKind> = new Set<NameKind>(['peer-node', 'query', 'reverse', 'freshness'])

export interface NameSubject {
  kind: NameKind
  /** Empty for the local cluster. */
  peer: string
  name: string
  /** Absent for that of the agent. */
  partition?: string | undefined
}

/** `[@PARTITION/]KIND/PEER/NAME`; the name may contain slashes. */
export function nameKeyOf({ kind, peer, name }: Omit<NameSubject, 'partition'>, partition?: string): string {
  return `${partition === undefined ? '' : `@${partition}/`}${kind}/${peer === '' ? '' : encodeURIComponent(peer)}/${name}`
}

/** Undefined if the text is not a key. */
export function parseNameKey(key: string): NameSubject | undefined {
  const [, partition, kind, peer, name] = /^(?:@([a-z0-9-]{1,63})\/)?([a-z-]+)\/([^/]*)\/(.*)$/s.exec(key) ?? []
  const known = nameKinds.find(each => each === kind)
  if (known === undefined) return undefined
  try {
    return { kind: known, peer: decodeURIComponent(peer!), name: name!, ...(partition !== undefined && { partition }) }
  } catch {
    return undefined // a malformed escape sequence
  }
}

export const NamedNode = z.object({
  node: z.string(),
  address: z.string().default(''),
  taggedAddresses: z.record(z.string(), z.string()).nullish(),
  meta: z.record(z.string(), z.string()).nullable().default(null),
})
export type NamedNode = z.infer<typeof NamedNode>

/** A usable instance: one without a critical check. */
export const NamedInstance = z.object({
  instance: z.object({
    node: NamedNode,
    service: z.object({
      address: z.string().default(''),
      port: z.number().int().optional(),
      tags: z.array(z.string()).default([]),
      taggedAddresses: z.record(z.string(), ServiceAddress).optional(),
    }),
  }),
  /** SRV weight, by the state of the node's and the service's checks. */
  weight: z.number().default(1),
  /** False: some check has a warning. */
  isPassing: z.boolean().default(true),
})
export type NamedInstance = z.infer<typeof NamedInstance>

/** The result of executing a prepared query. */
export const NamedQuery = z.object({
  /** The service whose instances were found: the query's own or a failover target. */
  service: z.string(),
  /** Where the instances are: our datacenter, or a peer. */
  datacenter: z.string(),
  peerName: z.string(),
  /** The query's own DNS.TTL, such as `10s`; empty if it sets none. */
  ttl: z.string(),
  /** In the order in which to try them. */
  instances: z.array(NamedInstance),
  /** The order is random. */
  isShuffled: z.boolean().optional(),
})
export type NamedQuery = z.infer<typeof NamedQuery>

/** The answer for each kind; null if there is no such name. */
const answerSchemas = {
  service: z.array(NamedInstance),
  connect: z.array(NamedInstance),
  ingress: z.array(NamedInstance),
  virtual: z.string().nullable(),
  node: NamedNode.nullable(),
  'peer-node': NamedNode.nullable(),
  query: NamedQuery.nullable(),
  reverse: z.string().nullable(),
  freshness: Freshness,
} as const satisfies Record<NameKind, z.ZodType>
export type NameAnswer<K extends NameKind> = z.infer<(typeof answerSchemas)[K]>

/** Fails if a server sent something else. */
export function parseNameAnswer(kind: NameKind, value: unknown): NameAnswer<NameKind> {
  return answerSchemas[kind].parse(value)
}

export const namesCallLimits = {
  /** Names in one call. */
  names: 512,
  /** Names that one agent may have watched. */
  watched: 32_768,
  /** A server ends a call without a change after this time. */
  watchMs: 55_000,
} as const

const key = z.string().max(1024)

/** The body of `nodeApi.dns`. */
export const NamesCall = z.object({
  /** Names a set of watched names. Random; a new one after each lost call, because its changes may be lost, too. */
  session: z.string().min(1).max(64),
  /** Begins the session, for what this token may see. Other calls are refused if the server does not know the session. */
  begin: z.object({ token: z.string().max(256) }).optional(),
  /** Names to answer now and to watch, with the version that the agent has, or an empty text. */
  ask: z
    .array(z.tuple([key, z.string().max(64)]))
    .max(namesCallLimits.names)
    .default([]),
  /** Names that need no watching any more. */
  drop: z.array(key).default([]),
  /** Wait for a change of any watched name. */
  watch: z.boolean().default(false),
})
export type NamesCall = z.infer<typeof NamesCall>

/**
 * A list, made from the version that the agent has: each part is taken from there (first index, count) or new. So a change of a large service
 * costs little.
 */
export const ListChange = z.object({
  of: z.string(),
  parts: z.array(z.union([z.tuple([z.number().int().min(0), z.number().int().min(1)]), z.object({ insert: z.array(z.unknown()) })])),
})
export type ListChange = z.infer<typeof ListChange>

export const NamesReply = z.object({
  /** False: the session has ended, and the agent has to begin another. */
  isKnown: z.boolean(),
  /** `revision` orders the answers of one session. Without `value` and `change`, the agent has the present version. */
  names: z
    .array(
      z.object({
        key: z.string(),
        version: z.string(),
        revision: z.number(),
        value: z.unknown().optional(),
        change: ListChange.optional(),
      }),
    )
    .default([]),
})
export type NamesReply = z.infer<typeof NamesReply>
