/** Reads from a server's configuration how its cluster is to be protected. wiring/data/cluster-security.ts applies the choice. */

/** `secure` is secure mode, `acl` has ACLs with the ports and tokens of the configuration, and `open` has neither. */
export type SecurityChoice = 'secure' | 'acl' | 'open'

interface Settings {
  secure?: boolean | undefined
  allowUnauthenticatedClients: boolean
  acl: { enabled?: boolean | undefined }
}

/** Returns undefined if the configuration makes no choice. */
export function statedSecurity({ secure, allowUnauthenticatedClients, acl }: Settings): SecurityChoice | undefined {
  if (secure) return 'secure'
  if (acl.enabled) return 'acl'
  return secure === false || acl.enabled === false || allowUnauthenticatedClients ? 'open' : undefined
}
