/**
 * The protocol between a client agent and a server. The agent opens one TLS connection to the server's node port and speaks HTTP/2 over it.
 * Without a certificate it can only ask to join. With the certificate that it then receives, it reports its services and opens tunnels. A
 * tunnel carries the HTTP/1.1 requests of the agent's clients, which the server answers like any request to its HTTP API.
 */
import { hash } from 'node:crypto'
import * as z from 'zod'
import { HealthCheck } from '../../mesh/catalog/check.ts'
import { Node } from '../../mesh/catalog/node.ts'
import { NodeService } from '../../mesh/catalog/service.ts'

/** ALPN protocol of the node port. A later, incompatible protocol gets another number. */
export const nodeProtocol = 'isthmus-node/1'

/** Protocol version, which servers and agents exchange when an agent joins or connects. A server supports every version up to its own. */
export const nodeLinkVersion = 1

/**
 * The version that an agent sends to join a non-default partition. Servers without partitions refuse it, instead of admitting the agent to
 * the default one.
 */
export const partitionLinkVersion = 2

/** The port of Consul's server RPC, so that firewalls set up for Consul already allow it. */
export const defaultNodePort = 8300

export const nodeApi = {
  /** POST Generations -> Greeting: the first call of each connection, repeated now and then. Needs no client certificate. */
  hello: '/hello',
  /** POST JoinRequest -> JoinReply. Needs no client certificate, and neither does `proof`. */
  join: '/join',
  /**
   * POST {} -> ServerProof. An agent whose only credential is the `encrypt` key asks the server to prove that it knows the key, before the
   * agent sends its own proof.
   */
  proof: '/proof',
  /** POST RenewRequest -> JoinReply: issues a new certificate for the node that the current one identifies. */
  renew: '/renew',
  /** POST KnownRoots -> KnownRoots: reports the roots of the agent, and returns those of the cluster when they differ, or after `rootsWaitMs`. */
  roots: '/roots',
  /** PUT NodeSet -> NodeSetReply. */
  records: '/records',
  /** POST {} -> { epoch }: the epoch of the newest NodeSet that the server has for this node. */
  epoch: '/epoch',
  /** POST the names of the node's managed services -> PendingChange[]: the changes that its agent has yet to register. */
  pending: '/pending',
  /** POST {} -> MetricsJson[]: the metrics of the node's proxies. */
  metrics: '/metrics',
  /** POST LeaveRequest -> {}: the node leaves, and its services with it. */
  leave: '/leave',
  /** POST TokenQuestion -> TokenAnswer: fetches the rules of ACL tokens. */
  token: '/token',
  /** POST DeniedRequests -> {}: reports denied requests for the server's ACL report. */
  denied: '/denied',
  /** POST NamesCall -> NamesReply (`dns/remote-names.ts`): resolves and watches names for the agent's DNS server. */
  dns: '/dns',
  /** The authority of CONNECT: a tunnel to the server's HTTP API. */
  tunnel: 'api',
} as const

/** Header of each request, with a random id of the agent's process, so that a server notices a copied data_dir. */
export const agentProcess = 'agent-process'
/** Header of a tunnel, present if the agent has `translate_wan_addrs`. The agent's setting, not the server's, applies to relayed requests. */
export const translateWanHeader = 'translate-wan-addrs'

/**
 * The body of `hello`. A cluster's generation increases when a server is replaced by one restored from its backup. An agent sends the
 * highest generation that it has seen, and a server answers with its own.
 */
export const Generations = z.object({
  generation: z.number().int().nonnegative(),
  /** The wall clock of the agent. */
  nowMs: z.number(),
  /** See lib/version.ts. An agent that states none is too old. */
  protocol: z.number().int().default(0),
})
export type Generations = z.infer<typeof Generations>

/** `host:port` of the live servers. Absent if there is only one server. */
const ServerAddresses = z.array(z.string().max(300)).max(64).optional()

/** A server's response to `hello`. */
export const Greeting = z.object({
  generation: z.number().int().nonnegative(),
  servers: ServerAddresses,
  /** Why the server accepts no agents at the moment. */
  refusal: z.string().optional(),
  /** Whether the agent should move to another server, because others have fewer nodes. */
  shouldMove: z.boolean().optional(),
})
export type Greeting = z.infer<typeof Greeting>

/** `mac` proves that the server knows the `encrypt` key (`join-proofs.ts`). */
export const ServerProof = z.object({ linkVersion: z.number().int(), datacenter: z.string(), mac: z.string().max(256) })
export type ServerProof = z.infer<typeof ServerProof>

/**
 * An ACL token with `node:write`, sent along with a kind of join proof that is not tied to a partition. It is not needed for the default
 * partition, or while ACLs are off.
 */
const aclSecret = z.string().max(256).optional()

/** How an agent proves that it may join. */
export const JoinProof = z.discriminatedUnion('kind', [
  /** A join token. */
  z.object({ kind: z.literal('token'), secret: z.string().max(256) }),
  /** The gossip key of `encrypt`. */
  z.object({ kind: z.literal('encrypt'), mac: z.string().max(256), aclSecret }),
  /** An ACL token with `node:write`. */
  z.object({ kind: z.literal('acl'), secret: z.string().max(256) }),
  /** A signature by the key of an expired certificate. The request's `nodeId` names the node. */
  z.object({ kind: z.literal('key'), signature: z.string().max(1024) }),
  /** No proof, which only servers with `allow_unauthenticated_clients` accept. */
  z.object({ kind: z.literal('none'), aclSecret }),
])
export type JoinProof = z.infer<typeof JoinProof>

export const JoinRequest = z.object({
  linkVersion: z.number().int(),
  /** The version of isthmus, for logs. */
  version: z.string().max(64),
  datacenter: z.string().max(128),
  /** The partition to join; absent for the default one. */
  partition: z
    .string()
    .regex(/^[a-z0-9-]{1,63}$/)
    .optional(),
  node: z.string().max(256),
  /** Set by an agent whose certificate has expired, or that requests a specific node id. */
  nodeId: z.string().max(64).default(''),
  /** A PKCS#10 request. Only its key is used, because the server chooses the names. */
  csr: z.string().max(16_384),
  /** Wall clock of the agent, in ms. The server checks it, because a certificate is useless to a host whose clock is wrong. */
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

/**
 * `mayReturn` means that the agent was stopped, perhaps only for a restart. The node then leaves only if the agent does not reconnect soon.
 * With `hasProxies` it stays even then, because its proxies still serve calls.
 */
export const LeaveRequest = z.object({ mayReturn: z.boolean().default(false), hasProxies: z.boolean().default(false) })

/** A node's full report of its services and checks. The server writes only what differs from the catalog. */
export const NodeSet = z.object({
  /** `epoch` increases with each start of the agent, and `sequence` with each change. A server refuses a set older than the one it has. */
  epoch: z.number().int(),
  sequence: z.number().int(),
  node: Node,
  /** Each service with the secret of the token that registered it; empty for none. */
  services: z.array(z.object({ service: NodeService, token: z.string().default('') })),
  checks: z.array(HealthCheck),
  /** The tokens of checks from configuration files. The agent has authorized all other checks itself. */
  checkTokens: z.array(z.object({ checkId: z.string(), token: z.string() })).optional(),
})
export type NodeSet = z.infer<typeof NodeSet>

export const NodeSetReply = z.object({
  /** The reason for each refused service or check, by id. They are tried again with the next set. */
  refused: z.record(z.string(), z.string()).default({}),
  /** The ids in `refused` whose ACL token is unknown or lacks a permission. */
  denied: z.array(z.string()).default([]),
  /** The catalog's index once this set is applied. */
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
