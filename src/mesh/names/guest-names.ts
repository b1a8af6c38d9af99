/**
 * The host names and identities of guests. A guest calls `SERVICE--GUEST.DOMAIN`. The first part is a single label, so one wildcard DNS record and one
 * wildcard certificate cover all guests. A guest's name has no `--`, so each host name has only one reading.
 */
import { nameKey } from './service-name.ts'
import { serviceId } from './spiffe.ts'

const separator = '--'
const trustDomainSuffix = '.guest'
const label = /^[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?$/

/** A guest's name has at most 40 characters, which leaves room in the DNS label for the name of a service. */
export const guestNamePattern = /^(?=.{1,40}$)[a-z0-9]+(?:-[a-z0-9]+)*$/

export function guestHost(service: string, guest: string, domain: string): string {
  return `${nameKey(service)}${separator}${guest}.${domain}`
}

/** Returns the reason why the service cannot have a host name for this guest, if any. */
export function guestHostProblem(service: string, guest: string): string | undefined {
  const first = `${nameKey(service)}${separator}${guest}`
  if (label.test(first)) return undefined
  return `its host name would begin with ${first}, but a DNS label has at most 63 letters, digits and hyphens`
}

/** Parses a lower-case host name. Returns undefined outside the domain, and empty names for a label without the separator. */
export function parseGuestHost(host: string, domain: string): { service: string; guest: string } | undefined {
  const first = host.slice(0, Math.max(0, host.indexOf('.')))
  if (host !== `${first}.${domain}`) return undefined
  const at = first.lastIndexOf(separator)
  return at < 0 ? { service: '', guest: '' } : { service: first.slice(0, at), guest: first.slice(at + separator.length) }
}

export function guestDomainProblem(domain: string): string | undefined {
  const labels = domain.split('.')
  // Clients refuse a wildcard certificate for a top-level domain.
  if (labels.length < 2 || domain.length > 189 || !labels.every(each => label.test(each)) || /^\d+$/.test(labels.at(-1)!))
    return `${JSON.stringify(domain)} is not a lower-case domain name with at least two labels, such as partners.example.com`
  return labels.at(-1) === 'consul' ? `${domain} is in the domain of the mesh; use one that partners can resolve` : undefined
}

/** `id` is the ID of the guest's peering, so a later guest or peer of the same name gets different identities. */
export function guestTrustDomain(id: string): string {
  return `${id}${trustDomainSuffix}`
}

export function isGuestTrustDomain(trustDomain: string): boolean {
  return trustDomain.endsWith(trustDomainSuffix)
}

/** The identity that a gateway forwards for a caller of a guest. No certificate with it is ever trusted. */
export function guestCallerId(trustDomain: string, caller: string): string {
  return serviceId(trustDomain, 'guest', caller)
}
