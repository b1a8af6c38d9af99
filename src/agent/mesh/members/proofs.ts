/**
 * Verifies an agent's proof that it may join. A wrong proof costs the server only a digest or a signature verification; the server signs
 * nothing for it. Every refusal says what the operator of the new host can do. No refusal reveals whether a partition exists to a host
 * without a valid proof.
 */
import { hash, type KeyObject } from 'node:crypto'
import { MeshError } from '../../../lib/errors.ts'
import { refusalOf } from '../../../mesh/acl/permission.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { isMacOf, isSignatureOf, macOf, proofLabels } from '../../../wire/cluster/join-proofs.ts'
import { nodeLinkVersion, type JoinRequest, type ServerProof } from '../../../wire/cluster/node-link.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import type { Actor } from '../../lib/actor.ts'
import { readRequestedKey } from '../../identity/ca/csr.ts'
import { unknownToken, type FoundToken, type JoinTokens } from './join-tokens.ts'
import type { Member, MemberTable } from './members.ts'

/** The TLS connection on which an agent asks to join. */
export interface JoinChannel {
  address: string
  /** Bytes that only the two ends of this connection know (RFC 8446, 7.5). */
  exported(label: string): Buffer
}

/** The credentials of one partition, against which proofs are checked. */
export interface PartitionProofs {
  tokens: JoinTokens
  members: MemberTable
  resolver: Pick<Resolver, 'mode' | 'resolve'>
}

export interface ProofsOptions extends Pick<PartitionProofs, 'resolver'> {
  datacenter: string
  /** The key from the `encrypt` setting. */
  encryptKey: () => Uint8Array | undefined
  /** `allow_unauthenticated_clients`. */
  allowsAnyone: () => boolean
}

const otherProofs = 'use a join token, which "isthmus join-token create" makes on a server'

export class Proofs {
  readonly #options: ProofsOptions

  constructor(options: ProofsOptions) {
    this.#options = options
  }

  /** Proves to an agent that the server has the `encrypt` key. */
  own(channel: JoinChannel): ServerProof {
    const { datacenter } = this.#options
    return { linkVersion: nodeLinkVersion, datacenter, mac: macOf(this.#encryptKey(), channel.exported(proofLabels.serverEncrypt)) }
  }

  /**
   * Throws unless the proof is valid. Returns the join token, if the proof is one. `place` is undefined if the agent's partition does not
   * exist.
   */
  async check(request: JoinRequest, channel: JoinChannel, place: PartitionProofs | undefined): Promise<FoundToken | undefined> {
    const { proof, node, nodeId, csr } = request
    switch (proof.kind) {
      case 'token':
        if (!place) throw unknownToken()
        return place.tokens.find(proof.secret, node)
      case 'encrypt':
        if (isMacOf(proof.mac, this.#encryptKey(), channel.exported(proofLabels.agentEncrypt))) break
        throw refused(`the key of "encrypt" is not that of the server; write the same one, or ${otherProofs}`)
      case 'acl':
        break
      case 'key':
        return checkKey(place?.members.get(nodeId) ?? place?.members.absent(nodeId), nodeId, csr, proof.signature, channel)
      case 'none':
        if (this.#options.allowsAnyone()) break
        throw refused(`this cluster admits no agent without a proof; ${otherProofs}, or "encrypt", or "ca_file" and an ACL token`)
    }
    const secret = this.#aclSecretOf(request)
    return secret === undefined ? undefined : this.#checkAcl(secret, request, place)
  }

  /** Describes the ACL token that admits the node, if any. The node is bound to its name unless that token can write every node. */
  aclFactsOf(request: JoinRequest, { resolver }: PartitionProofs): Partial<Pick<Member, 'onlyName' | 'joinAccessorId'>> {
    const secret = this.#aclSecretOf(request)
    if (secret === undefined) return {}
    const resolved = resolver.resolve(secret)
    if (resolved instanceof MeshError) return { onlyName: request.node }
    return { onlyName: resolved.authorizer.allowsAll('node', 'write') ? '' : request.node, joinAccessorId: resolved.accessorId }
  }

  /** For the audit log: the credential of a request that `check` has accepted without a join token. */
  actorOf(request: JoinRequest, { resolver }: PartitionProofs): Pick<Actor, 'token' | 'name'> {
    const secret = this.#aclSecretOf(request)
    const resolved = secret === undefined ? undefined : resolver.resolve(secret)
    if (resolved && !(resolved instanceof MeshError)) return { token: resolved }
    return { name: `node ${request.node}${request.proof.kind === 'encrypt' ? ' (with the encrypt key)' : ''}` }
  }

  /**
   * Returns the ACL token that must authorize the node; undefined if none is needed. Hosts of all teams may have the `encrypt` key, so with
   * ACLs it is not enough for a non-default partition.
   */
  #aclSecretOf({ proof, partition = defaultPartition }: JoinRequest): string | undefined {
    if (proof.kind === 'acl') return proof.secret
    if (proof.kind === 'token' || proof.kind === 'key') return undefined
    return partition === defaultPartition || this.#options.resolver.mode === 'off' ? undefined : (proof.aclSecret ?? '')
  }

  #encryptKey(): Uint8Array {
    const key = this.#options.encryptKey()
    if (key && key.length > 0) return key
    throw new MeshError('unsupported', `"encrypt" is not set on this server; set it there, or ${otherProofs}`)
  }

  /** Throws unless the token has `node:write` for the node. This is enforced in the ACL mode `report`, too. */
  #checkAcl(secret: string, { node, partition = defaultPartition }: JoinRequest, place: PartitionProofs | undefined): undefined {
    if (this.#options.resolver.mode === 'off')
      throw refused(`ACLs are off in this cluster, so its tokens cannot authenticate an agent; ${otherProofs}`)
    if (secret === '') throw refused('the agent has no ACL token; set acl.tokens.agent there')
    const resolved = place?.resolver.resolve(secret)
    const needed = { resource: 'node', access: 'write', name: node } as const
    const isKnown = resolved !== undefined && !(resolved instanceof MeshError)
    if (isKnown && resolved.authorizer.allows(needed.resource, needed.access, needed.name)) return
    if (resolved && partition === defaultPartition) throw resolved instanceof MeshError ? resolved : refusalOf(resolved.accessorId, needed)
    throw refused(
      `the ACL token of the agent has no node:write for ${node} in a partition ${partition}; check its partition and acl.tokens.agent, or use a join token, which "isthmus join-token create --partition ${partition}" makes`,
    )
  }
}

function checkKey(member: Member | undefined, nodeId: string, csr: string, signature: string, channel: JoinChannel): undefined {
  if (!member) throw refused(`this cluster has no node ${nodeId} any more; let its agent join again: ${otherProofs}`)
  const key = readRequestedKey(csr)
  if (member.keyDigest !== keyDigestOf(key) || !isSignatureOf(signature, key, channel.exported(proofLabels.agentKey))) {
    throw refused(`the node ${nodeId} joined with another key than this agent has; let the agent join again: ${otherProofs}`)
  }
}

/** Returns the SHA-256 of a public key in hex, as `Member.keyDigest` stores it. */
export function keyDigestOf(key: KeyObject): string {
  return hash('sha256', key.export({ type: 'spki', format: 'der' }), 'hex')
}

function refused(problem: string): MeshError {
  return new MeshError('permission-denied', problem)
}
