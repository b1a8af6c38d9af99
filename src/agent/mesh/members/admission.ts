/**
 * Decides which client agents become nodes of this cluster, and signs their certificates. A node's id is bound to the public key with which
 * it joined, for as long as its member record exists. So an agent can safely retry after a lost response, and no other key ever gets the
 * id.
 */
import { hash } from 'node:crypto'
import { isIP } from 'node:net'
import type { Clock } from '../../../lib/clock.ts'
import { formatDuration } from '../../../lib/duration.ts'
import { MeshError } from '../../../lib/errors.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import type { Logger } from '../../../lib/log.ts'
import { Counter, type Registry } from '../../../lib/metrics.ts'
import { absenceLimitMs } from '../../../lib/time/validity.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import { nodeLinkVersion, type JoinReply, type JoinRequest, type RenewRequest, type ServerProof } from '../../../wire/cluster/node-link.ts'
import { refineActor } from '../../lib/actor.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { readRequestedKey } from '../../identity/ca/csr.ts'
import { unchanged } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Store } from '../../state/store/store.ts'
import { AttemptLimiter, sourceOf } from './attempt-limiter.ts'
import type { JoinedNode } from './joined-node.ts'
import { Member, putMember } from './members.ts'
import { checkName, nameProblem } from './node-names.ts'
import { keyDigestOf, Proofs, type JoinChannel, type PartitionProofs, type ProofsOptions } from './proofs.ts'

/** The store and tables that record the nodes of one partition. Names and ids of nodes are unique within a partition. */
export interface PartitionMembers extends PartitionProofs {
  store: Store
  tables: Tables
}

/** The inherited `PartitionMembers` fields belong to the default partition. */
export interface AdmissionOptions extends ProofsOptions, PartitionMembers {
  /** Returns the members of another partition; undefined if it does not exist. */
  partition?: (name: string) => PartitionMembers | undefined
  ca: Pick<CertificateAuthority, 'signNode' | 'nextValidity' | 'roots'>
  /** The addresses at which agents reach the live servers; undefined for a single server. */
  serverAddresses?: (() => readonly string[] | undefined) | undefined
  metrics: Registry
  clock: Clock
  logger: Logger
}

export const admissionLimits = {
  /** Rate limit of failed join attempts per address. */
  failures: { burst: 10, everyMs: 6000 },
  /** Rate limit of certificates per node. */
  certificates: { burst: 10, everyMs: 30_000 },
} as const

const maxConflicts = 20
const uuid = /^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/

export class Admission {
  readonly #options: AdmissionOptions
  readonly #proofs: Proofs
  readonly #failures: AttemptLimiter
  readonly #certificates: AttemptLimiter
  readonly #attempts: Counter<'proof' | 'result'>
  /**
   * Two kinds of locks. The lock of a node name ensures that the second of two new nodes with that name is refused. The lock of a join
   * token serializes its uses, because each use changes the token's record.
   */
  readonly #locks = new KeyedMutex()

  constructor(options: AdmissionOptions) {
    this.#options = options
    this.#proofs = new Proofs(options)
    this.#failures = new AttemptLimiter(options.clock, admissionLimits.failures)
    this.#certificates = new AttemptLimiter(options.clock, admissionLimits.certificates)
    this.#attempts = joinMetrics(options.metrics)
  }

  /** Returns the server's proof that it has the `encrypt` key, for agents that do not know the cluster's CA roots yet. */
  prove(channel: JoinChannel): ServerProof {
    return this.#proofs.own(channel)
  }

  async join(request: JoinRequest, channel: JoinChannel): Promise<JoinReply> {
    const source = sourceOf(channel.address)
    const proof = request.proof.kind
    try {
      this.#failures.check(source, `too many attempts to join from ${channel.address} have failed`)
      const reply = await this.#join(request, channel)
      this.#attempts.inc({ proof, result: 'joined' })
      return reply
    } catch (error) {
      this.#attempts.inc({ proof, result: 'refused' })
      if (!(error instanceof MeshError)) throw error
      if (error.code === 'permission-denied' || error.code === 'bad-request') this.#failures.note(source)
      this.#options.logger.warn(
        { ...placeInLog(request), node: request.node, address: channel.address, reason: error.message },
        'refused a join request',
      )
      throw error
    }
  }

  /** Issues a new certificate for the key with which the node joined. */
  async renew({ csr }: RenewRequest, from: JoinedNode): Promise<JoinReply> {
    const member = this.#membersOf(from.partition)?.members.get(from.id)
    if (!member) throw new MeshError('permission-denied', 'this node was removed from the cluster; its agent has to join again')
    const key = readRequestedKey(csr)
    if (keyDigestOf(key) !== member.keyDigest) {
      throw new MeshError('permission-denied', `the node ${member.name} joined with another key; an agent keeps its key, or joins again`)
    }
    return this.#certify(from.id, csr, [member.name, from.address], from.partition)
  }

  async #join(request: JoinRequest, channel: JoinChannel): Promise<JoinReply> {
    const { datacenter } = this.#options
    if (request.datacenter.toLowerCase() !== datacenter) {
      throw new MeshError(
        'invalid',
        `this server is in the datacenter ${datacenter}, and the agent in ${request.datacenter}; set datacenter = "${datacenter}" there, or name servers of ${request.datacenter}`,
      )
    }
    checkName(request.node)
    const { partition = defaultPartition } = request
    // Another server may have just created the partition.
    if (partition !== defaultPartition) await this.#options.tables.catchUp()
    const place = this.#membersOf(partition)
    const token = await this.#proofs.check(request, channel, place)
    if (!place) {
      throw new MeshError(
        'invalid',
        `this cluster has no partition ${partition}; correct the agent's partition, or run "isthmus partition create ${partition}"`,
      )
    }
    refineActor(token ? { name: `join token ${token.id}` } : this.#proofs.actorOf(request, place))
    this.#checkClock(request)
    const keyDigest = keyDigestOf(readRequestedKey(request.csr))
    const admit = () => this.#admit(place, request, keyDigest)
    const id = await this.#locks.run(`node ${partition} ${nameKey(request.node)}`, () =>
      token ? this.#locks.run(`token ${token.id}`, admit) : admit(),
    )
    const facts = { node: request.node, id, address: channel.address, proof: request.proof.kind, ...(token && { joinToken: token.id }) }
    const reply = await this.#certify(id, request.csr, [request.node, channel.address], partition)
    this.#options.logger.info({ ...placeInLog(request), ...facts }, 'a node has joined')
    return reply
  }

  #membersOf(partition = defaultPartition): PartitionMembers | undefined {
    return partition === defaultPartition ? this.#options : this.#options.partition?.(partition)
  }

  /** Makes the node a member, unless it already is one. Returns its id. */
  async #admit(place: PartitionMembers, request: JoinRequest, keyDigest: string): Promise<string> {
    const { store, tables, members, tokens } = place
    const { proof, node, version } = request
    // Another server may have just admitted this node, and the agent retries here because that server's response was lost.
    await tables.catchUp()
    for (let tried = 0; tried < maxConflicts; tried += 1) {
      const known = members.withKey(keyDigest)
      this.#checkFree(place, node, known?.id)
      if (known) return known.id
      const id = this.#newId(place, request.nodeId.toLowerCase(), keyDigest)
      const token = proof.kind === 'token' ? await tokens.find(proof.secret, node) : undefined
      const use = token?.use()
      const nowMs = this.#options.clock.nowMs()
      const absent = members.absent(id)
      if (proof.kind === 'key') checkReturn(absent, node, nowMs)
      const admitted: Partial<Member> = token ? { onlyName: token.node, joinToken: token.id } : this.#proofs.aclFactsOf(request, place)
      const { onlyName, joinToken, joinAccessorId } = proof.kind === 'key' ? absent! : admitted
      const member = Member.parse({
        id,
        name: node,
        onlyName,
        keyDigest,
        joinToken,
        joinAccessorId,
        joinedAt: nowMs,
        changedAt: nowMs,
        version,
      })
      const { ok, revision } = await store.txn({
        compare: [unchanged(keys.member(id), absent), ...(use ? [use.compare] : [])],
        ops: [...putMember(member), { op: 'delete', key: keys.removedNode(id) }, ...(use ? [use.op] : [])],
      })
      await tables.reached(revision)
      if (ok) return id
      // Retry after a conflict: this agent has asked twice, or another agent has used the token through another server.
    }
    throw new MeshError('unavailable', 'too many agents join at the same time; try again')
  }

  /** Returns the id that the agent asks for, if no other node has it. Otherwise derives one from the key, so that a retry gets the same id. */
  #newId({ tables, members }: PartitionMembers, wanted: string, keyDigest: string): string {
    const isOfOtherKey = (members.absent(wanted)?.keyDigest ?? keyDigest) !== keyDigest
    const isTaken = () => isOfOtherKey || members.get(wanted) !== undefined || tables.nodes().value.some(({ id }) => id === wanted)
    if (uuid.test(wanted) && !isTaken()) return wanted
    const hex = hash('sha256', `node ${keyDigest}`, 'hex')
    // UUID version 8 is for custom ids (RFC 9562, 5.8).
    return [hex.slice(0, 8), hex.slice(8, 12), `8${hex.slice(13, 16)}`, `8${hex.slice(17, 20)}`, hex.slice(20, 32)].join('-')
  }

  /** Throws if the name is taken. A live node keeps its name. */
  #checkFree({ tables, members }: PartitionMembers, name: string, id: string | undefined): void {
    // A node that has joined is in the catalog only after its agent first reports its services, so check the members, too.
    const isExpected = members.named(name).some(each => each.id !== id && each.state === 'alive')
    const reserved =
      nameProblem(tables, name, id) ?? (isExpected ? `another node has just joined as ${name}; set another node_name` : undefined)
    if (reserved !== undefined) throw new MeshError('conflict', reserved)
  }

  /** Throws if the new certificate would not be valid by the clock of the joining host. */
  #checkClock({ node, nowMs }: JoinRequest): void {
    const { notBeforeMs, notAfterMs } = this.#options.ca.nextValidity
    const isBehind = nowMs < notBeforeMs
    // If the CA has expired, signing fails with a better message.
    if (!isBehind && (nowMs < notAfterMs || notAfterMs <= this.#options.clock.nowMs())) return
    const off = formatDuration(Math.round(Math.abs(nowMs - this.#options.clock.nowMs()) / 1000) * 1000)
    throw new MeshError(
      'unavailable',
      `the clock of ${node} is ${off} ${isBehind ? 'behind' : 'ahead of'} that of the server, so that its certificate would not be valid there; set the clock, for instance by NTP`,
    )
  }

  /** Signs the node's certificate. `hosts` has the node's name and address, by which clients reach its HTTPS listener. */
  async #certify(id: string, csr: string, hosts: string[], partition = defaultPartition): Promise<JoinReply> {
    const { ca, datacenter, serverAddresses } = this.#options
    this.#certificates.check(`${partition}/${id}`, 'this node has asked for too many certificates')
    this.#certificates.note(`${partition}/${id}`)
    const names = [...new Set(['localhost', '127.0.0.1', '::1', ...hosts.filter(isHost)])]
    const leaf = await ca.signNode(id, readRequestedKey(csr), names, partition)
    const { roots, trustDomain } = ca.roots().value
    const servers = serverAddresses?.()
    return {
      linkVersion: nodeLinkVersion,
      nodeId: id,
      certPem: leaf.certPem,
      roots: roots.map(root => root.rootCert),
      trustDomain,
      datacenter,
      validBeforeMs: leaf.validBeforeMs,
      ...(servers && { servers: [...servers] }),
    }
  }
}

/** Throws unless a former member may rejoin with its key alone. */
function checkReturn(absent: Member | undefined, name: string, nowMs: number): void {
  const refused = (why: string) => new MeshError('permission-denied', `${why}; give it a new join token: isthmus join-token create`)
  if (!absent) throw refused(`the node ${name} was removed from the cluster`)
  if (absent.changedAt + absenceLimitMs < nowMs)
    throw refused(`the node ${name} was absent for over a year, unless the clock of the server is wrong`)
  if (absent.onlyName !== '' && !isSameName(absent.onlyName, name)) throw refused(`this node was admitted as ${absent.onlyName} only`)
}

function placeInLog({ partition = defaultPartition }: JoinRequest): { partition?: string } {
  return partition === defaultPartition ? {} : { partition }
}

/**
 * Whether a name may go into a node's certificate: only IP addresses and names without a dot. An agent may call its node
 * `server.dc1.consul`, and must not get a certificate for that name.
 */
const isHost = (text: string) => isIP(text) !== 0 || /^[A-Za-z0-9](?:[A-Za-z0-9-]*[A-Za-z0-9])?$/.test(text)

export function joinMetrics(registry: Registry): Counter<'proof' | 'result'> {
  return new Counter({
    name: 'isthmus_agent_join_attempts_total',
    help: 'Attempts of agents on other hosts to join, by proof (token, encrypt, acl, key, none) and result (joined, refused).',
    labelNames: ['proof', 'result'] as const,
    registers: [registry],
  })
}
