/**
 * Decides whether a leaf certificate of an isthmus cluster is revoked. The serial number of a service's leaf is its position in the order of
 * issue, followed by a mark (a short digest) of the token and one of the node that it was issued to. A revocation names marks, so servers
 * need no list of certificates, and it also covers those that were issued after a restored backup was taken.
 */
import * as z from 'zod'
import { defaultPartition } from './partition-name.ts'

/** The length of a mark in hex digits. */
export const markLength = 12

export const CertificateRevocation = z.object({
  /** The partition that made the revocation. Only the marks of `default` apply in others too, as only its tokens do. */
  partition: z.string(),
  /** Absent if all certificates of the partition are revoked. */
  marks: z.array(z.string()).optional(),
  /** Later positions are not revoked, so that a name can be used again. */
  position: z.number(),
  /** When the last of these certificates expires. */
  untilMs: z.number(),
})
export type CertificateRevocation = z.infer<typeof CertificateRevocation>

/** `serial` is in hex, with or without colons. `partition` is that of the certificate's SPIFFE ID. */
export function isRevoked(revocations: readonly CertificateRevocation[], serial: string, partition: string): boolean {
  const hex = serial.replaceAll(':', '').toLowerCase()
  const end = hex.length > 2 * markLength ? hex.length - 2 * markLength : hex.length
  const [position, token, node] = [Number.parseInt(hex.slice(0, end), 16), hex.slice(end, end + markLength), hex.slice(end + markLength)]
  return revocations.some(
    each =>
      position <= each.position &&
      (each.partition === partition || each.partition === defaultPartition) &&
      (each.marks?.some(mark => mark === token || mark === node) ?? true),
  )
}
