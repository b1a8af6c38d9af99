/**
 * The field that an isthmus cluster adds to its trust bundle, for a peer that has asked for it (freshness.ts): its own revoked certificates,
 * and whether its proxies enforce those of the peer. The bundle is acknowledged, covered by digests and sent on each new stream, so this
 * field is, too. The input is untrusted.
 */
import { hash } from 'node:crypto'
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import * as z from 'zod'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { RevocationConfirmation, RevocationList } from '../../mesh/peering/peering.ts'
import { markLength, type CertificateRevocation } from '../../mesh/names/revoked-certificates.ts'
import type { PeeringTrustBundle } from '../gen/peering.ts'

/** Each proxy that deals with a peer holds that peer's list. `bytes` leaves room for the largest list of `marks` marks. */
export const peerRevocationLimits = { marks: 2000, bytes: 384 * 1024 } as const

/** The field number is far from Consul's. The field's content is JSON. */
const revocationsTag = (1000 << 3) | WireType.LengthDelimited

const markPattern = new RegExp(`^[0-9a-f]{${markLength}}$`)

const PeerRevocations = z.object({
  revocations: RevocationList.refine(
    ({ revoked }) =>
      revoked.reduce((sum, each) => sum + sizeOf(each), 0) <= peerRevocationLimits.marks &&
      revoked.every(({ marks = [] }) => marks.every(mark => markPattern.test(mark))),
  ),
  confirmation: RevocationConfirmation.optional(),
})
export type PeerRevocations = z.infer<typeof PeerRevocations>

function sizeOf({ marks }: CertificateRevocation): number {
  return marks?.length || 1
}

/**
 * Selects the revocations for the peers of a partition. `stored` must be in the order of their positions. Above the limit, the newest marks
 * are left out, so that an eviction never makes a peer accept an earlier one's certificates again.
 */
export function listForPeers(stored: readonly CertificateRevocation[], partition: string): { list: RevocationList; isComplete: boolean } {
  const revoked: CertificateRevocation[] = []
  let room: number = peerRevocationLimits.marks
  for (const each of stored) {
    if ((each.partition !== partition && each.partition !== defaultPartition) || each.marks?.length === 0) continue
    if (room > 0) revoked.push(sizeOf(each) > room ? { ...each, marks: each.marks!.slice(0, room) } : each)
    room -= sizeOf(each)
  }
  return { list: { id: hash('sha256', JSON.stringify(revoked)).slice(0, 32), revoked }, isComplete: room >= 0 }
}

export function withRevocations(bundle: PeeringTrustBundle, field: PeerRevocations | undefined): PeeringTrustBundle {
  return field ? { ...bundle, _unknownFields: { [revocationsTag]: [new BinaryWriter().string(JSON.stringify(field)).finish()] } } : bundle
}

/** Returns the field of a bundle, or undefined if it is absent or invalid. The bundle's roots are accepted either way. */
export function revocationsOf({ _unknownFields: fields }: PeeringTrustBundle): PeerRevocations | undefined {
  const raw = fields?.[revocationsTag]?.at(-1)
  if (raw === undefined || raw.length > peerRevocationLimits.bytes) return undefined
  try {
    return PeerRevocations.parse(JSON.parse(new BinaryReader(raw).string()))
  } catch {
    return undefined
  }
}
