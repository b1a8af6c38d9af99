/**
 * What an agent on another host and a server say to each other. The agent opens one TLS connection to the server's node port and speaks
 * HTTP/2 over it. Without a certificate it can only ask to join. With the certificate that it got then, it reports its services, and opens
 * tunnels: each carries HTTP/1.1 requests of its own clients, which the server answers like those that reach its HTTP API.
 */
import { hash } from 'node:crypto'
import * as z from 'zod'
import { HealthCheck } from '../mesh/catalog/check.ts'
import { Node } from '../mesh/catalog/node.ts'
import { NodeService } from '../mesh/catalog/service.ts'

/** ALPN protocols of the node port. A later, incompatible protocol gets another number. */
export const nodeProtocol = 'isthmus-node/1'

/** Servers and agents say their number when an agent joins or connects. A server serves every number up to its own. */
export const nodeLinkVersion = 1

/** What an agent says that joins another partition than the default one. Servers without partitions refuse it; they would admit it to the default one. */
export const partitionLinkVersion = 2

/** Consul's servers take their clients' calls on this port, so firewalls between such hosts are open for it. */
export const defaultNodePort = 8300

export const nodeApi = {
  /** POST Generations -> Greeting: the first call of each connection, repeated now and then. Needs no client certificate; older servers refuse it. */
  hello: '/hello',
  /** POST JoinRequest -> JoinReply. Needs no client certificate, like the next one. */
  join: '/join',
  /** POST {} -> ServerProof: an agent that has only the key of `encrypt` asks the server for its proof before it shows its own. */
  proof: '/proof',
  /** POST RenewRequest -> JoinReply: a new certificate for the node of the present one. */
  renew: '/renew',
  /** POST KnownRoots -> KnownRoots: reports the roots of the agent, and returns those of the cluster when they differ, or after `rootsWaitMs`. */
  roots: '/roots',
  /** PUT NodeSet -> NodeSetReply. */
  records: '/records',
  /** POST {} -> { epoch }: that of the newest set which the server has of this node. */
  epoch: '/epoch',
  /** POST LeaveRequest -> {}: the node leaves, and its services with it. */
  leave: '/leave',
  /** POST TokenQuestion -> TokenAnswer: what a token may do. */
  token: '/token',
  /** POST DeniedRequests -> {}: for the report of the server. */
  denied: '/denied',
  /** POST NamesCall -> NamesReply (`dns/remote-names.ts`): what names stand for, for DNS on the host of the agent. */
  dns: '/dns',
  /** The authority of CONNECT: a tunnel to the server's HTTP API. */
  tunnel: 'api',
} as const

/** A header of each request: differs between processes, so that a server notices a copied data_dir. */
export const agentProcess = 'agent-process'
/** A header of tunnels, present if the agent has `translate_wan_addrs`: its setting applies to what it relays, not the server's. */
export const translateWanHeader = 'translate-wan-addrs'

/**
 * Counts the servers of a cluster: one that takes the place of another, from its backup, has a higher number. An agent sends the highest that it has
 * seen, and a server answers with its own.
 */
export const Generations = z.object({
  generation: z.number().int().nonnegative(),
  /** The agent reads `refusal` in the answer. To others, a server that takes no agents only closes the connection. */
  readsRefusal: z.boolean().optional(),
  /** The wall clock of the agent. Earlier releases do not send it. */
  nowMs: z.number().optional(),
})
export type Generations = z.infer<typeof Generations>

/** Where agents reach the servers that live now, `host:port`; absent if the server is alone, or older. */
const ServerAddresses = z.array(z.string().max(300)).max(64).optional()

/** Older servers tell their generation only. */
export const Greeting = z.object({
  generation: z.number().int().nonnegative(),
  servers: ServerAddresses,
  /** Why the server takes no agents now. */
  refusal: z.string().optional(),
  /** Other servers have fewer nodes, so this agent should go to one of them. */
  shouldMove: z.boolean().optional(),
})
export type Greeting = z.infer<typeof Greeting>

/** `mac` proves the key of `encrypt`, see `join-proofs.ts`. */
export const ServerProof = z.object({ linkVersion: z.number().int(), datacenter: z.string(), mac: z.string().max(256) })
export type ServerProof = z.infer<typeof ServerProof>

/** An ACL token with `node:write`, beside a proof that says nothing about a partition. Not needed for the default partition, nor while ACLs are off. */
const aclSecret = z.string().max(256).optional()

/** How an agent proves that it may join. */
export const JoinProof = z.discriminatedUnion('kind', [
  /** A join token. */
  z.object({ kind: z.literal('token'), secret: z.string().max(256) }),
  /** The gossip key of `encrypt`. */
  z.object({ kind: z.literal('encrypt'), mac: z.string().max(256), aclSecret }),
  /** An ACL token with `node:write`. */
  z.object({ kind: z.literal('acl'), secret: z.string().max(256) }),
  /** The key of a certificate that has expired. `nodeId` names its node. */
  z.object({ kind: z.literal('key'), signature: z.string().max(1024) }),
  /** Nothing: for servers with `allow_unauthenticated_clients`. */
  z.object({ kind: z.literal('none'), aclSecret }),
])
export type JoinProof = z.infer<typeof JoinProof>

export const JoinRequest = z.object({
  linkVersion: z.number().int(),
  /** The version of isthmus, for logs. */
  version: z.string().max(64),
  datacenter: z.string().max(128),
  /** Absent for the default one. */
  partition: z
    .string()
    .regex(/^[a-z0-9-]{1,63}$/)
    .optional(),
  node: z.string().max(256),
  /** Set by an agent whose certificate has expired, or that brings an id of its own. */
  nodeId: z.string().max(64).default(''),
  /** A PKCS#10 request. Only its key counts: the server chooses the names. */
  csr: z.string().max(16_384),
  /** Wall clock of the agent, in ms: a certificate is of no use to a host whose clock is off. */
  nowMs: z.number(),
  proof: JoinProof,
})
export type JoinRequest = z.infer<typeof JoinRequest>

export const JoinReply = z.object({
  linkVersion: z.number().int(),
  nodeId: z.string(),
  /** Leaf, then intermediates, in PEM. */
  certPem: z.string(),
  /** Roots of the cluster, in PEM. */
  roots: z.array(z.string()),
  trustDomain: z.string(),
  datacenter: z.string(),
  validBeforeMs: z.number(),
  servers: ServerAddresses,
})
export type JoinReply = z.infer<typeof JoinReply>

export const RenewRequest = z.object({ csr: z.string().max(16_384), node: z.string().max(256) })
export type RenewRequest = z.infer<typeof RenewRequest>

/** `mayReturn`: the agent was stopped, perhaps only for a restart. The node leaves unless it is back soon. */
export const LeaveRequest = z.object({ mayReturn: z.boolean().default(false) })

/** Everything that a node runs. The server writes what differs from the catalog. */
export const NodeSet = z.object({
  /** Grows with each start of the agent, `sequence` with each change. A server refuses a set that is older than the one it has. */
  epoch: z.number().int(),
  sequence: z.number().int(),
  node: Node,
  /** With the secret of the token that each was registered with; empty for none. */
  services: z.array(z.object({ service: NodeService, token: z.string().default('') })),
  checks: z.array(HealthCheck),
  /** The tokens of checks from configuration files. The agent has authorized all other checks itself. */
  checkTokens: z.array(z.object({ checkId: z.string(), token: z.string() })).optional(),
})
export type NodeSet = z.infer<typeof NodeSet>

export const NodeSetReply = z.object({
  /** Why services or checks were not taken, by their id. They are tried again with the next set. */
  refused: z.record(z.string(), z.string()).default({}),
  /** The catalog's index with this set. */
  index: z.number().int(),
})
export type NodeSetReply = z.infer<typeof NodeSetReply>

export const KnownRoots = z.object({ digest: z.string().max(64) })
export const rootsWaitMs = 600_000

/** Identifies a set of root certificates, whatever their order and line breaks. */
export function rootsDigest(pems: readonly string[]): string {
  return hash(
    'sha256',
    pems
      .map(pem => pem.replaceAll(/\s/g, ''))
      .sort()
      .join(),
    'hex',
  ).slice(0, 16)
}
