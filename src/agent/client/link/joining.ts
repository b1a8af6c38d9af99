/**
 * Lets this host's agent join a cluster through one of several servers. It shows no secret to a program that has not proved to be a server: by a
 * certificate of the cluster, by one of the operator's CA, or by the key of `encrypt`.
 */
import { readFileSync } from 'node:fs'
import { connect, constants, type ClientHttp2Session } from 'node:http2'
import type { KeyObject } from 'node:crypto'
import { checkServerIdentity, type TLSSocket } from 'node:tls'
import { hostPort, splitHostPort } from '../../../lib/net/address.ts'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError, messageOf, type ErrorCode } from '../../../lib/errors.ts'
import { createCsr } from '../../../lib/tls/signing-request.ts'
import { version } from '../../../lib/version.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { exportedBytes, isMacOf, macOf, proofLabels, signatureOf } from '../../../wire/join-proofs.ts'
import { decodeJoinToken, loopbackAdvice, type JoinToken } from '../../../wire/join-token.ts'
import {
  JoinReply,
  nodeApi,
  nodeLinkVersion,
  partitionLinkVersion,
  rootsDigest,
  ServerProof,
  type JoinProof,
  type JoinRequest,
} from '../../../wire/node-link.ts'
import { answerOf, greet, settled } from './connection.ts'
import { dialFirst, type DialledServer } from './dial-first.ts'
import { serversOf, type ServerAddress, type ServerTrust } from './dial.ts'
import { identityOf, partitionOfNode, type Identity } from './identity.ts'

/** What the operator has given this agent to join with. */
export interface JoinMeans {
  /** Servers in the order in which they are tried, before those of the token. */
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
  /** Undefined: that of the token or the former identity. */
  datacenter: string | undefined
  /** Undefined: that of the former identity or the token, else the default one. */
  partition?: string | undefined
  /** The id that the agent would like to have; empty for any. */
  nodeId: string
  /** The DNS domain of the cluster, which is in the operator's certificates of its servers. */
  domain: string
}

/** One way to join: which servers it trusts, and how the agent proves itself to them. */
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
/** Asking again does not change these refusals. The others may end by themselves. */
const finalCodes: ReadonlySet<ErrorCode> = new Set(['permission-denied', 'bad-request', 'invalid', 'unsupported'])

/** All that was tried has failed. */
export class JoinError extends MeshError {
  /** Servers have refused every way, so that trying again is of no use. */
  readonly isFinal: boolean

  constructor(problems: readonly { what: string; error: unknown }[], advice?: string) {
    const isFinal = problems.length > 0 && problems.every(({ error }) => error instanceof MeshError && finalCodes.has(error.code))
    const texts = [...new Set(problems.map(({ what, error }) => `${what}: ${messageOf(error)}`)), ...(advice === undefined ? [] : [advice])]
    super(isFinal ? 'permission-denied' : 'unavailable', `this agent could not join a cluster: ${texts.join('; ')}`)
    this.isFinal = isFinal
  }
}

/** Tries each way at each address until a server admits the agent. Throws a JoinError with what was said at each. */
export async function join(
  applicant: Applicant,
  options: { means: JoinMeans; former: Identity | undefined; key: KeyObject; clock: Clock },
): Promise<Identity> {
  const { means, former, key, clock } = options
  const problems: { what: string; error: unknown }[] = []
  const partition = partitionFor(applicant, means, former)
  for (const way of waysOf({ ...applicant, partition }, means, former, key)) {
    const untried = new Set(way.addresses)
    const failed = (address: ServerAddress, error: unknown) => {
      untried.delete(address)
      problems.push({ what: `${hostPort(address.host, address.port)} by ${way.what}`, error })
    }
    for (;;) {
      const server = await dialFirst([...untried], address => way.trustAt(address), failed)
      if (server === undefined) break
      try {
        const datacenter = applicant.datacenter ?? way.datacenter ?? defaultDatacenter
        const request = { ...applicant, nodeId: former?.nodeId ?? applicant.nodeId, datacenter, partition }
        const generation = former?.generation ?? 0
        const reply = await ask(server, way, request, { key, clock, generation })
        const living = reply.servers && { servers: reply.servers, given: givenTo(means) }
        return identityOf(reply, key, unique([...way.addresses, ...(former?.servers ?? []).flatMap(addressOf)]), { generation, living })
      } catch (error) {
        failed(server.address, error)
        // Another server would say the same.
        if (error instanceof MeshError && finalCodes.has(error.code)) break
      }
    }
  }
  const token = means.token === undefined ? undefined : readJoinToken(means.token, true)
  const isRefused = problems.every(({ error }) => messageOf(error).includes('ECONNREFUSED'))
  throw new JoinError(problems, token && isRefused && means.addresses.length === 0 ? loopbackAdvice(token) : undefined)
}

/** The one partition that the agent asks for, whichever way it tries. */
function partitionFor({ partition }: Applicant, means: JoinMeans, former: Identity | undefined): string {
  if (former) return partitionOfNode(former)
  if (means.token === undefined) return partition ?? defaultPartition
  const named = decodeJoinToken(means.token).partition ?? defaultPartition
  if (partition === undefined || partition === named) return named
  throw new MeshError(
    'invalid',
    `the join token is for the partition ${named}, and this agent is to join ${partition}; leave partition out, or make a token with "isthmus join-token create --partition ${partition}"`,
  )
}

function waysOf({ datacenter, domain, partition }: Applicant, means: JoinMeans, former: Identity | undefined, key: KeyObject): Way[] {
  const { addresses, encryptKey, caFiles, aclToken } = means
  const ways: Way[] = []
  const token = means.token === undefined ? undefined : readJoinToken(means.token, former !== undefined)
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
      trustAt: () => serversOf(former ? { ...token, roots: [...former.roots, ...newerRoots(means, former)] } : token),
      datacenter: token.datacenter,
      prove: () => ({ kind: 'token', secret: token.secret }),
    })
  }
  const others = { addresses: merged(addresses, known) }
  const serverName = `server.${datacenter ?? defaultDatacenter}.${domain}`
  const trustAt = (): ServerTrust => ({ ca: undefined, serverName, problemOf: () => undefined })
  const operators = aclToken && caFiles.length > 0 ? operatorsServers(caFiles.map(readCa), serverName) : undefined
  // Hosts of other partitions may have the key of `encrypt`, too. So it proves no right to join this one, and no server if a CA can do that.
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
  if (means.trustsAnyone)
    ways.push({ ...others, what: 'allow_unauthenticated_clients', trustAt, prove: () => ({ kind: 'none', ...withToken }) })
  if (ways.length > 0) return ways
  throw new MeshError(
    'invalid',
    'this agent has no credentials for joining; give it a join token, which "isthmus join-token create" makes on a server (isthmus agent --join @FILE), or the "encrypt" of the servers, or "ca_file" and acl.tokens.agent',
  )
}

/** The roots in the join token that a member has never had. The operator gives such a token to a host that has missed a change of the root. */
export function newerRoots({ token }: Pick<JoinMeans, 'token'>, { roots, formerRoots = [] }: Identity): string[] {
  const known = new Set([...formerRoots, ...roots.map(pem => rootsDigest([pem]))])
  const named = token === undefined ? [] : (readJoinToken(token, true)?.roots ?? [])
  return named.filter(pem => !known.has(rootsDigest([pem])))
}

/** A host that has joined needs its token no more, so that one which cannot be read does not stop it. */
export function readJoinToken(text: string, hasJoined: boolean): JoinToken | undefined {
  try {
    return decodeJoinToken(text)
  } catch (error) {
    if (hasJoined) return undefined
    throw error
  }
}

/** Accepts servers with a certificate of the operator's CA. Its clients have some, too, so that the name in it counts. */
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

/** The server goes first. A program in the middle cannot answer, because the proof belongs to its own connection. */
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
  { address, socket }: DialledServer,
  way: Way,
  { node, nodeId, datacenter, partition }: Required<Pick<JoinRequest, 'node' | 'nodeId' | 'datacenter' | 'partition'>>,
  { key, clock, generation }: { key: KeyObject; clock: Clock; generation: number },
): Promise<JoinReply> {
  const session = connect(`https://${hostPort(address.host, address.port)}`, { createConnection: () => socket })
  const timer = clock.after(answerTimeoutMs, () => session.destroy(new Error(`no answer within ${answerTimeoutMs / 1000} s`)))
  try {
    await settled(session)
    // A server that was replaced would make the host a node of a cluster that has gone on without it.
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
export function namedBy({ token }: Pick<JoinMeans, 'token'>): ServerAddress[] {
  return token === undefined ? [] : (readJoinToken(token, true)?.addresses ?? []).flatMap(addressOf)
}

/** The addresses that the operator has given this agent, as one text. */
export function givenTo(means: Pick<JoinMeans, 'addresses' | 'token'>): string {
  return merged(means.addresses, namedBy(means))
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
