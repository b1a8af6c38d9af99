/**
 * Stores guests: partners that call with client certificates and have no peering stream. A guest is stored as a peering without secrets.
 * Its trust bundle has no roots, so no sidecar accepts a direct connection from it.
 */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { MeshError } from '../../../lib/errors.ts'
import { guestNamePattern, guestTrustDomain } from '../../../mesh/names/guest-names.ts'
import type { Guest } from '../../../mesh/peering/guest.ts'
import { holdText } from '../../../mesh/peering/hold.ts'
import type { StoredPeering, TrustBundle } from '../../../mesh/peering/peering.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Op } from '../../state/store/store.ts'
import { checkedGuest } from './guest-certificates.ts'
import type { PeeringRecords } from './records.ts'

interface GuestWrite {
  /** The record to store if the guest is new. */
  created: StoredPeering
  guest: Guest
  cas: number | undefined
  nowMs: number
}

export function checkGuestName(name: string): void {
  if (!guestNamePattern.test(name))
    throw new MeshError('bad-request', `${JSON.stringify(name)} is not a name for a guest: use up to 40 of a-z, 0-9 and single hyphens`)
}

/** Creates or updates a guest. The caller must hold the lock for its name. */
export async function putGuest({ created, guest, cas, nowMs }: GuestWrite, records: PeeringRecords): Promise<void> {
  const { name } = created
  checkGuestName(name)
  const isHeld = await records.owners.wouldInherit(bundleOfGuest(created))
  const added: StoredPeering = { ...created, ...(isHeld && { hold: 'other-cluster' }) }
  const change = (current: StoredPeering | undefined): StoredPeering => {
    if (current && !current.guest) throw new MeshError('conflict', `${name} is the name of a peer; choose another name for the guest`)
    if (current?.state === 'DELETING') throw new MeshError('conflict', `the guest ${name} is being deleted; try again`)
    if (cas === 0 && current)
      throw new MeshError('conflict', advised`the guest ${name} exists; change it with: ${isthmus`guest update ${name}`}`)
    if (cas && cas !== current?.modifyIndex) throw new MeshError('conflict', `the guest ${name} was changed in the meantime; try again`)
    return { ...(current ?? added), guest: { ...current?.guest, ...checkedGuest(guest, current?.guest, nowMs) } }
  }
  await records.update(name, change, next => (next.id === created.id && !isHeld ? [putGuestBundle(next)] : []))
}

function bundleOfGuest({ id, name }: StoredPeering): TrustBundle {
  return { peer: name, trustDomain: guestTrustDomain(id), rootPems: [], exportedPartition: '' }
}

export function putGuestBundle(guest: StoredPeering): Op {
  return putRecord(keys.trustBundle(guest.name), bundleOfGuest(guest))
}

export async function markConverting(name: string, records: PeeringRecords): Promise<void> {
  await records.update(name, current => {
    if (!current?.guest) throw new MeshError('not-found', advised`there is no guest ${name}; "${isthmus`guest list`}" shows the names`)
    if (current.hold) throw new MeshError('conflict', holdText(current))
    return { ...current, guest: { ...current.guest, isConverting: true } }
  })
}

/** Throws if the name belongs to a guest, because a new peer with that name would silently inherit the guest's shares. */
export function refuseGuest(peering: StoredPeering | undefined): void {
  if (peering?.guest)
    throw new MeshError(
      'invalid',
      advised`${peering.name} is a guest; choose another name, or make it a peer: ${isthmus`guest convert ${peering.name}`}`,
    )
}
