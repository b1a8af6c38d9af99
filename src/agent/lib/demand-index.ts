/** Check-and-set for a record that a client has read. Call it inside the transaction or lock that writes the record. */
import { MeshError } from '../../lib/errors.ts'

/** Throws if `cas` is given and is not the index of the stored record. */
export function demandIndex(kind: string, current: { modifyIndex: number } | undefined, cas: number | undefined): void {
  if (cas === undefined || cas === (current?.modifyIndex ?? 0)) return
  throw new MeshError('conflict', `The ${kind} was changed in the meantime, and was not overwritten; read it again`, { reason: 'changed' })
}
