/** Checks the names and ids of ACL records. Errors have Consul's text. */
import { reservedIds } from './builtin-policies.ts'

const uuid = /^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i

export function isUuid(text: string): boolean {
  return uuid.test(text)
}

export function isReservedId(id: string): boolean {
  return id.startsWith(reservedIds)
}

/** Returns the error for an invalid policy name, or undefined if it is valid. */
export function policyNameProblem(name: string): string | undefined {
  if (name === '') return 'Invalid Policy: no Name is set'
  if (name.length > 128) return 'Invalid Policy: invalid Name. Length must be greater than 0 and less than 128'
  if (name.startsWith('/') || name.startsWith('builtin/'))
    return "Invalid Policy: invalid Name. Names cannot be prefixed with '/' or 'builtin/'"
  if (/^[A-Za-z0-9_-]+(?:\/[A-Za-z0-9_-]*)?$/.test(name)) return undefined
  return "Invalid Policy: invalid Name. Only alphanumeric characters, a single '/', '-' and '_' are allowed"
}

export function isRoleName(name: string): boolean {
  return /^[A-Za-z0-9_-]{1,256}$/.test(name)
}

export function isAuthMethodName(name: string): boolean {
  return /^[A-Za-z0-9_-]{1,128}$/.test(name)
}

/** Validates the name in a service or node identity. The name is inserted into rule text, so only safe characters are allowed. */
export function isIdentityName(name: string): boolean {
  return /^[a-z0-9](?:[a-z0-9_-]{0,254}[a-z0-9])?$/.test(name)
}
