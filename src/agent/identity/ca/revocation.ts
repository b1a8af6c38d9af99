/** Marks leaf certificates with their holder, and stores revocations of those marks (mesh/names/revoked-certificates.ts). */
import { hash } from 'node:crypto'
import { MeshError } from '../../../lib/errors.ts'
import { markLength, type CertificateRevocation } from '../../../mesh/names/revoked-certificates.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Op } from '../../state/store/store.ts'

/** Every proxy receives all revocations, so those of each partition are limited. */
const maxMarks = 10_000
const deletionsAtOnce = 50

export const tokenMark = (accessorId: string) => hash('sha256', `token ${accessorId.toLowerCase()}`).slice(0, markLength)
export const nodeMark = (partition: string, node: string) => hash('sha256', `node ${partition} ${nameKey(node)}`).slice(0, markLength)

/** Returns the operations that store a revocation and delete expired ones. Nothing else deletes them, so a wrong clock alone cannot. */
export function revocationOps(next: CertificateRevocation, stored: readonly CertificateRevocation[], nowMs: number): Op[] {
  const valid = [...stored, next].filter(each => each.partition === next.partition && each.untilMs >= nowMs)
  if (next.marks && valid.flatMap(each => each.marks ?? []).length > maxMarks)
    throw new MeshError(
      'conflict',
      `the certificates of ${maxMarks} tokens and nodes are revoked already; delete the token, and deny its service instead`,
    )
  const expired = stored.filter(each => each.untilMs < nowMs).slice(0, deletionsAtOnce)
  return [...expired.map((each): Op => ({ op: 'delete', key: keys.revoked(each.position) })), putRecord(keys.revoked(next.position), next)]
}
