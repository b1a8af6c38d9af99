/** The spec of a Guest resource. Certificates are public, so they are in the spec and not in a Secret. */
import * as z from 'zod'
import { checkGuestName } from '../../agent/mesh/peering/guests.ts'
import { GuestCaller, type Guest } from '../../mesh/peering/guest.ts'
import type { CustomResource } from '../api/objects.ts'
import { parseSpec } from './specs.ts'

export const GuestSpec = z.strictObject({
  cas: z.array(z.string()).default([]),
  callers: z.array(z.strictObject(GuestCaller.shape)).default([]),
})

export function guestOf({ metadata, spec }: CustomResource): Guest {
  checkGuestName(metadata.name)
  return parseSpec(GuestSpec, spec ?? {})
}
