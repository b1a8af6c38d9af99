/**
 * Finds the shares with guests (partners that call with client certificates) that `check` can examine together. The cost of `why` grows
 * with the number of guests, so asking it for each share would take quadratic time.
 */
import type { AgentClient } from '../../../api-client/client.ts'
import { guestHostProblem } from '../../../mesh/names/guest-names.ts'
import type { GuestCertificate } from '../../../wire/guests.ts'
import type { ShareRow } from '../../../wire/shares.ts'
import { readGuests } from '../guest/settings.ts'

/**
 * Returns the shares whose guest has an export, a valid host name and a valid credential for the caller. Calls under such a share can fail
 * only for a cause that affects all such shares of the service.
 */
export async function usableGuestShares(client: AgentClient, rows: readonly ShareRow[], nowMs: number): Promise<Set<ShareRow>> {
  const guests = new Map((await readGuests(client)).Guests.map(each => [each.Name, each]))
  const isValid = ({ NotBefore, NotAfter }: GuestCertificate) => Date.parse(NotBefore) <= nowMs && nowMs < Date.parse(NotAfter)
  const isUsable = ({ Service, Caller, Peer, Exported }: ShareRow) => {
    const { Callers = [], CAs = [] } = guests.get(Peer) ?? {}
    const callers = Callers.filter(each => Caller === '*' || each.Name === Caller)
    const credentials = callers.flatMap(each => [...each.Certificates, ...(each.SubjectAltNames.length > 0 ? CAs : [])])
    return Exported && guestHostProblem(Service, Peer) === undefined && credentials.some(isValid)
  }
  return new Set(rows.filter(isUsable))
}
