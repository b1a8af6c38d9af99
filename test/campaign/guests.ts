/** The guest of each site. Each of its callers has two certificates, whose pins are added and removed like rules. */
import { guestsPath, type GuestResult } from '../../src/wire/sharing/guests.ts'
import type { AccessReport } from '../../src/wire/sharing/access-report.ts'
import { issue, type Issued } from '../support/partner-pki.ts'
import type { Site } from './site.ts'

export const guestName = 'visitor'
export const guestDomain = 'guests.example'
export const guestServices = ['a', 'c']
export const guestCallers = ['billing', 'stock']

/** A client with one certificate. It calls the gateway of `site`. */
export interface GuestClient {
  site: Site
  /** The name of its caller. */
  service: string
  name: string
  certificate: Issued
}

export function guestClients(site: Site): GuestClient[] {
  return guestCallers.flatMap(service =>
    [1, 2].map(number => ({ site, service, name: `${service}-${number}@${guestName}`, certificate: issue(service) })),
  )
}

/** A caller needs a credential, so each also has one that no client presents. */
const unused = guestCallers.map(caller => issue(caller).cert)

export async function writeGuest(site: Site, pinned: readonly GuestClient[]): Promise<AccessReport | undefined> {
  const Callers = guestCallers.map((Name, i) => ({
    Name,
    Certificates: [unused[i], ...pinned.filter(each => each.service === Name).map(each => each.certificate.cert)],
  }))
  return (await site.retry('the guest is written', () => site.api<GuestResult>('PUT', `${guestsPath}/${guestName}`, { Callers }))).json
    .Access
}
