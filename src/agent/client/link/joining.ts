/**
 * Joins a client agent to a cluster through one of several servers. The agent sends no secret until the other side has proved to be a
 * server: by a certificate of the cluster, by a certificate of the operator's CA, or by the `encrypt` key.
 */
import { readFileSync } from 'node:fs'
import { connect, constants, type ClientHttp2Session } from 'node:http2'
import type { KeyObject } from 'node:crypto'
import { checkServerIdentity, type TLSSocket } from 'node:tls'
import { hostPort, splitHostPort } from '../../../lib/net/address.ts'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { race } from '../../../lib/dial/race.ts'
import { MeshError, messageOf, type ErrorCode } from '../../../lib/errors.ts'
import { createCsr } from '../../../lib/tls/signing-request.ts'
import { version } from '../../../lib/version.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { exportedBytes, isMacOf, macOf, proofLabels, signatureOf } from '../../../wire/cluster/join-proofs.ts'
import { decodeJoinToken, loopbackAdvice, type JoinToken } from '../../../wire/cluster/join-token.ts'
import {
  JoinReply,
  nodeApi,
  nodeLinkVersion,
  partitionLinkVersion,
  rootsDigest,
  ServerProof,
  type JoinProof,
  type JoinRequest,
} from '../../../wire/cluster/node-link.ts'
import { answerOf, greet, settled } from './connection.ts'
import { dial, firstHeadStartMs, serversOf, type ServerAddress, type ServerTrust } from './dial.ts'
import { identityOf, partitionOfNode, type Identity } from './identity.ts'

/** The addresses and credentials that the operator has configured for joining. */
export interface JoinConfig {
  /** Servers to try, in this order, before the servers that the join token names. */
  addresses: readonly ServerAddress[]
  /** The text of a join token. */
  token?: string | undefined
  /** The key of `encrypt`. */
  encryptKey?: Uint8Array | undefined
  /** PEM files with CAs of the servers' certificates. */
  caFiles: readonly string[]
  aclToken?: string | undefined
  /** `allow_unauthenticated_clients`: join without any secret, and trust the server that answers. */
  trustsAnyone?: boolean | undefined
}

export interface Applicant {
  node: string
  /** If undefined, the datacenter of the join token or of the previous identity is used. */
  datacenter: string | undefined
  /** If undefined, the partition of the previous identity or of the join token is used, else the default partition. */
  partition?: string | undefined
  /** The node id that the agent requests; empty for any. */
  nodeId: string
  /** The cluster's DNS domain, which is part of the name in server certificates from the operator's CA. */
  domain: string
}

/** One join method: which servers the agent trusts, and how it authenticates to them. */
interface Way {
  what: string
  addresses: readonly ServerAddress[]
  trustAt(address: ServerAddress): ServerTrust
  datacenter?: string
  prove(channel: Channel): JoinProof | Promise<JoinProof>
}

interface Channel {
  exported(label: string): Buffer
  call(path: string, body: unknown): Promise<unknown>
}

const defaultDatacenter = 'dc1'
const answerTimeoutMs = 15_000
/** Errors that a retry cannot fix. All others may be temporary. */
const finalCodes: ReadonlySet<ErrorCode> = new Set(['permission-denied', 'bad-request', 'invalid', 'unsupported'])

/** Every join attempt has failed. */
export class JoinError extends MeshError {
  /** Whether servers have refused every join method, so that retrying is pointless. */
  readonly isFinal: boolean

  constructor(problems: readonly { what: string; error: unknown }[], advice?: string) {
    const isFinal = problems.length > 0 && problems.every(({ error }) => error instanceof MeshError && finalCodes.has(error.code))
    const texts = [...new Set(problems.map(({ what, error }) => `${what}: ${messageOf(error)}`)), ...(advice === undefined ? [] : [advice])]
    super(isFinal ? 'permission-denied' : 'unavailable', `this agent could not join a cluster: ${texts.join('; ')}`)
    this.isFinal = isFinal
  }
}

/** Tries each join method at each address until a server admits the agent. Throws a JoinError that lists the error of each attempt. */
export async function join(
  applicant: Applicant,
  options: { joinConfig: JoinConfig; former: Identity | undefined; key: KeyObject; clock: Clock },
): Promise<Identity> {
  const { joinConfig, former, key, clock } = options
  const problems: { what: string; error: unknown }[] = []
  const partition = partitionFor(applicant, joinConfig, former)
  for (const way of waysOf({ ...applicant, partition }, joinConfig, former, key)) {
    const untried = new Set(way.addresses)
    const failed = (address: ServerAddress, error: unknown) => {
      untried.delete(address)
      problems.push({ what: `${hostPort(address.host, address.port)} by ${way.what}`, error })
    }
    const attemptAt = (address: ServerAddress) => async (signal: AbortSignal) => {
      try {
        return { address, socket: await dial(address, way.trustAt(address), undefined, signal) }
      } catch (error) {
        if (!signal.aborted) failed(address, error)
        throw error
      }
    }
    for (;;) {
      // A frozen server accepts the connection and stays silent, so the next one is dialled in parallel.
      const server = await race([...untried].map(attemptAt), firstHeadStartMs, systemClock).catch(() => undefined)
      if (server === undefined) break
      try {
        const datacenter = applicant.datacenter ?? way.datacenter ?? defaultDatacenter
        const request = { ...applicant, nodeId: former?.nodeId ?? applicant.nodeId, datacenter, partition }
        const generation = former?.generation ?? 0
        const reply = await ask(server, way, request, { key, clock, generation })
        const living = reply.servers && { servers: reply.servers, given: givenTo(joinConfig) }
        return identityOf(reply, key, unique([...way.addresses, ...(former?.servers ?? []).flatMap(addressOf)]), { generation, living })
      } catch (error) {
        failed(server.address, error)
        // Any other server would refuse this method, too.
        if (error instanceof MeshError && finalCodes.has(error.code)) break
      }
    }
  }
  const token = joinConfig.token === undefined ? undefined : readJoinToken(joinConfig.token, true)
  const isRefused = problems.every(({ error }) => messageOf(error).includes('ECONNREFUSED'))
  throw new JoinError(problems, token && isRefused && joinConfig.addresses.length === 0 ? loopbackAdvice(token) : undefined)
}

/** Returns the partition to join, which is the same for all join methods. */
function partitionFor({ partition }: Applicant, joinConfig: JoinConfig, former: Identity | undefined): string {
  if (former) return partitionOfNode(former)
  if (joinConfig.token === undefined) return partition ?? defaultPartition
  const named = decodeJoinToken(joinConfig.token).partition ?? defaultPartition
  if (partition === undefined || partition === named) return named
  throw new MeshError(
    'invalid',
    `the join token is for the partition ${named}, and this agent is to join ${partition}; leave partition out, or make a token with "isthmus join-token create --partition ${partition}"`,
  )
}

function waysOf({ datacenter, domain, partition }: Applicant, joinConfig: JoinConfig, former: Identity | undefined, key: KeyObject): Way[] {
  const { addresses, encryptKey, caFiles, aclToken } = joinConfig
  const ways: Way[] = []
  const token = joinConfig.token === undefined ? undefined : readJoinToken(joinConfig.token, former !== undefined)
  const named = (token?.addresses ?? []).flatMap(addressOf)
  const known = [...named, ...(former?.servers ?? []).flatMap(addressOf)]
  if (former) {
    ways.push({
      what: 'its key',
      addresses: merged(addresses, known),
      trustAt: () => serversOf(former),
      datacenter: former.datacenter,
      prove: channel => ({ kind: 'key', signature: signatureOf(key, channel.exported(proofLabels.agentKey)) }),
    })
  }
  if (token) {
    ways.push({
      what: 'its join token',
      addresses: merged(addresses, named),
      trustAt: () => serversOf(former ? { ...token, roots: [...former.roots, ...newerRoots(joinConfig, former)] } : token),
      datacenter: token.datacenter,
      prove: () => ({ kind: 'token', secret: token.secret }),
    })
  }
  const others = { addresses: merged(addresses, known) }
  const serverName = `server.${datacenter ?? defaultDatacenter}.${domain}`
  const trustAt = (): ServerTrust => ({ ca: undefined, serverName, problemOf: () => undefined })
  const operators = aclToken && caFiles.length > 0 ? operatorsServers(caFiles.map(readCa), serverName) : undefined
  // Hosts of other partitions may know the `encrypt` key, too. Joining a non-default partition therefore also requires an ACL token. The
  // agent then verifies the server by the operator's CA, if one is configured.
  const withToken = partition !== defaultPartition && aclToken ? { aclSecret: aclToken } : undefined
  if (encryptKey) {
    ways.push({
      ...others,
      what: 'the key of "encrypt"',
      trustAt: (withToken && operators) ?? trustAt,
      prove: async channel => ({ kind: 'encrypt', mac: await proveEncrypt(encryptKey, channel), ...withToken }),
    })
  }
  if (aclToken && operators)
    ways.push({ ...others, what: 'its ACL token', trustAt: operators, prove: () => ({ kind: 'acl', secret: aclToken }) })
  if (joinConfig.trustsAnyone)
    ways.push({ ...others, what: 'allow_unauthenticated_clients', trustAt, prove: () => ({ kind: 'none', ...withToken }) })
  if (ways.length > 0) return ways
  throw new MeshError(
    'invalid',
    'this agent has no credentials for joining; give it a join token, which "isthmus join-token create" makes on a server (isthmus agent --join @FILE), or the "encrypt" of the servers, or "ca_file" and acl.tokens.agent',
  )
}

/**
 * Returns the CA roots in the join token that this agent has never had. An operator gives a join token with such roots to a host that
 * missed a root rotation.
 */
export function newerRoots({ token }: Pick<JoinConfig, 'token'>, { roots, formerRoots = [] }: Identity): string[] {
  const known = new Set([...formerRoots, ...roots.map(pem => rootsDigest([pem]))])
  const named = token === undefined ? [] : (readJoinToken(token, true)?.roots ?? [])
  return named.filter(pem => !known.has(rootsDigest([pem])))
}

/** Decodes a join token. A host that has joined no longer needs one, so it ignores a token that is malformed. */
export function readJoinToken(text: string, hasJoined: boolean): JoinToken | undefined {
  try {
    return decodeJoinToken(text)
  } catch (error) {
    if (hasJoined) return undefined
    throw error
  }
}

/** Accepts servers with a certificate from the operator's CA. Clients have certificates from that CA too, so the name is checked. */
function operatorsServers(ca: string[], serverName: string): Way['trustAt'] {
  return ({ host }) => ({
    ca,
    serverName,
    otherCa: 'its certificate is signed by no CA in ca_file; set cert_file and key_file in tls.internal_rpc of the servers',
    problemOf: certificate =>
      [serverName, host].some(name => checkServerIdentity(name, certificate) === undefined)
        ? undefined
        : `its certificate is neither for ${serverName} nor for ${host}; make one with such a name`,
  })
}

/**
 * Proves knowledge of the `encrypt` key, after the server has proved the same. Proofs are bound to the TLS session, so a man in the middle
 * cannot relay them.
 */
async function proveEncrypt(key: Uint8Array, channel: Channel): Promise<string> {
  const { mac } = ServerProof.parse(await channel.call(nodeApi.proof, {}))
  if (!isMacOf(mac, key, channel.exported(proofLabels.serverEncrypt))) {
    throw new MeshError(
      'permission-denied',
      'the server has another key of "encrypt" than this agent; write the same one, or use a join token',
    )
  }
  return macOf(key, channel.exported(proofLabels.agentEncrypt))
}

async function ask(
  { address, socket }: { address: ServerAddress; socket: TLSSocket },
  way: Way,
  { node, nodeId, datacenter, partition }: Required<Pick<JoinRequest, 'node' | 'nodeId' | 'datacenter' | 'partition'>>,
  { key, clock, generation }: { key: KeyObject; clock: Clock; generation: number },
): Promise<JoinReply> {
  const session = connect(`https://${hostPort(address.host, address.port)}`, { createConnection: () => socket })
  const timer = clock.after(answerTimeoutMs, () => session.destroy(new Error(`no answer within ${answerTimeoutMs / 1000} s`)))
  try {
    await settled(session)
    // Refuse a server that was replaced by a restore: the cluster has continued without it.
    if (generation > 0) await greet(session, generation, clock)
    const channel = channelOf(session, socket)
    const proof = await way.prove(channel)
    const csr = createCsr(key, 'urn:isthmus:node')
    const place = partition === defaultPartition ? { linkVersion: nodeLinkVersion } : { linkVersion: partitionLinkVersion, partition }
    const request: JoinRequest = { ...place, version, datacenter, node, nodeId, csr, nowMs: clock.nowMs(), proof }
    return JoinReply.parse(await channel.call(nodeApi.join, request))
  } finally {
    timer.cancel()
    session.destroy()
  }
}

function channelOf(session: ClientHttp2Session, socket: TLSSocket): Channel {
  return {
    exported: label => socket.exportKeyingMaterial(exportedBytes, label, Buffer.alloc(0)),
    async call(path, body) {
      const stream = session.request({ [constants.HTTP2_HEADER_METHOD]: 'POST', [constants.HTTP2_HEADER_PATH]: path })
      return JSON.parse((await answerOf(stream, Buffer.from(JSON.stringify(body)))).toString('utf8'))
    },
  }
}

function readCa(file: string): string {
  try {
    return readFileSync(file, 'utf8')
  } catch (error) {
    throw new MeshError('invalid', `cannot read the CA file: ${messageOf(error)}`, { cause: error })
  }
}

/** The servers that a join token names. */
export function namedBy({ token }: Pick<JoinConfig, 'token'>): ServerAddress[] {
  return token === undefined ? [] : (readJoinToken(token, true)?.addresses ?? []).flatMap(addressOf)
}

/** Returns the configured server addresses as one string, to detect changes. */
export function givenTo(joinConfig: Pick<JoinConfig, 'addresses' | 'token'>): string {
  return merged(joinConfig.addresses, namedBy(joinConfig))
    .map(({ host, port }) => hostPort(host, port))
    .join(' ')
}

export function addressOf(text: string): ServerAddress[] {
  const address = splitHostPort(text)
  return address ? [address] : []
}

function merged(...lists: (readonly ServerAddress[])[]): ServerAddress[] {
  return unique(lists.flat()).flatMap(addressOf)
}

function unique(addresses: readonly ServerAddress[]): string[] {
  return [...new Set(addresses.map(({ host, port }) => hostPort(host, port)))]
}
