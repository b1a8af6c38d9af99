/**
 * The protocol by which a client agent's DNS server gets names from a server. The agent requests each name when it is first queried, and
 * the server watches it from then on: one long poll delivers the changes of all names. Answers are data, not DNS messages, so that the
 * agent applies its own `dns_config` and shuffles instances for each reply.
 */
import * as z from 'zod'
import { Freshness } from '../../mesh/peering/freshness.ts'
import type { GroupLookup } from '../../mesh/catalog/prepared-query.ts'
import { ServiceAddress } from '../../mesh/catalog/service.ts'

/**
 * The kinds of names that an agent can request. `service`, `connect` and `ingress` return instances, `virtual` a service's virtual address,
 * and `node` a node's address and metadata. The server does not watch the other kinds (`volatileKinds`), so the agent requests them for
 * each query.
 */
export const nameKinds = [
  'service',
  'connect',
  'ingress',
  'virtual',
  'node',
  'peer-node',
  'query',
  'group',
  'reverse',
  'freshness',
] as const
export type NameKind = (typeof nameKinds)[number]
export type InstanceKind = Extract<NameKind, 'service' | 'connect' | 'ingress'>
export const volatileKinds: ReadonlySet<NameKind> = new Set<NameKind>(['peer-node', 'query', 'group', 'reverse', 'freshness'])

export interface NameSubject {
  kind: NameKind
  /** Empty for the local cluster. */
  peer: string
  name: string
  /** Absent for the agent's own partition. */
  partition?: string | undefined
}

/** Formats the key of a name: `[@PARTITION/]KIND/PEER/NAME`. The name may contain slashes. */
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

/** Formats the NAME in a key of the kind `group`. The tag comes last, because it may contain dots. */
export function groupLookupName({ group, service, tag, onlyPassing }: GroupLookup): string {
  return [onlyPassing ? 'passing' : 'usable', group, service, tag].join('.')
}

export function parseGroupLookup(name: string): GroupLookup {
  const [health, group = '', service = '', ...tag] = name.split('.')
  return { group, service, tag: tag.join('.'), onlyPassing: health === 'passing' }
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
  /** False if a check is in the warning state. */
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
  /** The instances, in the order in which to try them. */
  instances: z.array(NamedInstance),
  /** Whether the order of the instances is random. */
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
  group: NamedQuery.nullable(),
  reverse: z.string().nullable(),
  freshness: Freshness,
} as const satisfies Record<NameKind, z.ZodType>
export type NameAnswer<K extends NameKind> = z.infer<(typeof answerSchemas)[K]>

/** Validates a server's answer for a kind of name. Throws if it does not match the schema. */
export function parseNameAnswer(kind: NameKind, value: unknown): NameAnswer<NameKind> {
  return answerSchemas[kind].parse(value)
}

export const namesCallLimits = {
  /** Maximum number of names in one call. */
  names: 512,
  /** Maximum number of names that a server watches for one agent. */
  watched: 32_768,
  /** A long poll returns after this time even if nothing has changed. */
  watchMs: 55_000,
} as const

const key = z.string().max(1024)

/** The body of `nodeApi.dns`. */
export const NamesCall = z.object({
  /** Random id of the set of watched names. The agent picks a new one after each failed call, because changes may have been lost with it. */
  session: z.string().min(1).max(64),
  /**
   * Starts the session, which can then see the names that this ACL token may read. With `usesLoopbackDns`, an empty token gets the
   * permissions of loopback DNS. Without `begin`, a call for an unknown session is refused.
   */
  begin: z.object({ token: z.string().max(256), usesLoopbackDns: z.boolean().optional() }).optional(),
  /** Names to answer now and to watch, each with the version that the agent has, or an empty string. */
  ask: z
    .array(z.tuple([key, z.string().max(64)]))
    .max(namesCallLimits.names)
    .default([]),
  /** Names to stop watching. */
  drop: z.array(key).default([]),
  /** Wait for a change of any watched name. */
  watch: z.boolean().default(false),
})
export type NamesCall = z.infer<typeof NamesCall>

/**
 * A delta from the list version `of`, which the agent has. Each part is either a range of that list (first index, count) or new items. This
 * makes a change of a large service cheap.
 */
export const ListChange = z.object({
  of: z.string(),
  parts: z.array(z.union([z.tuple([z.number().int().min(0), z.number().int().min(1)]), z.object({ insert: z.array(z.unknown()) })])),
})
export type ListChange = z.infer<typeof ListChange>

export const NamesReply = z.object({
  /** False if the server does not know the session. The agent must then start a new one. */
  isKnown: z.boolean(),
  /** `revision` orders the answers of one session. Without `value` and `change`, the agent has the current version. */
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
