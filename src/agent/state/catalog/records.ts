/**
 * Types of the stored records that mesh/ does not define: everything that the in-memory tables return besides nodes, services and config
 * entries.
 */

export interface KvRecord {
  key: string
  /** base64; null when empty. */
  value: string | null
  /** A uint64 in decimal digits, because a JavaScript number holds only 53 bits. */
  flags: string
  lockIndex: number
  session?: string
  createIndex: number
  modifyIndex: number
}

/** Names the current generation of an imported service. */
export interface ImportedService {
  peer: string
  service: string
  generation: string
  chunks: number
  /** Identifies the contents of the set. */
  digest: string
  /** Wall-clock ms at which the set was received. */
  receivedAtMs: number
}

/** The virtual address of a name. A peer's service has one for as long as the peer exports it, also while it has no instance. */
export interface VirtualIp {
  address: string
  /** True if the peer's list of exported services has the name. */
  isListed?: true
  /** The protocol of the peer's service when its last virtual proxy was removed. Absent if that has never happened. */
  lastProtocol?: string
  /** True if the peer had drained the service at that time. */
  wasDrained?: true
}

/** A CA root without its key. */
export interface CaRoot {
  /** Colon-separated hex SHA-1 of the certificate. */
  id: string
  name: string
  serialNumber: number
  signingKeyId: string
  externalTrustDomain: string
  notBefore: string
  notAfter: string
  rootCert: string
  /** Cross-certificates that lead to former roots, newest first. */
  intermediateCerts: string[] | null
  /**
   * Set only if the root is a company's own trust anchor: the certificate that signs leaves, then its chain. The stored key is then the
   * issuer's key.
   */
  issuerChain?: string[] | undefined
  /** How long before its creation the issuer is valid, if that was requested. */
  issuerBackdatedMs?: number | undefined
  /** A staged root is in the trust bundle, and becomes active once all peers, hosts and proxies have it. */
  isStaged?: boolean | undefined
  active: boolean
  privateKeyType: string
  privateKeyBits: number
  createIndex: number
  modifyIndex: number
}

/** A change of a table: the decoded parts of its key after the table's prefix, and the value, undefined for a deletion. */
export interface Change {
  path: string[]
  value: unknown
  createIndex: number
  modifyIndex: number
}

/**
 * Each new lock of a session rewrites this record. Destroying the session is conditional on the record's revision, so that no locked key is
 * missed. If the keys do not all fit into that transaction, `ended` records how to treat the remaining keys, for whichever process finishes
 * the work.
 */
export interface SessionLocks {
  ended?: { behavior: string; lockDelayMs: number }
  modifyIndex: number
}

/** A proxy that has received a snapshot (agentless/holders.ts). */
export interface Holder {
  id: string
  node: string
  proxyId: string
  service: string
  kind: 'sidecar' | 'mesh-gateway'
  accessorId: string
  /** The join token or auth method from which the token came. It may issue another one after the token is deleted. */
  joinTokenId?: string | undefined
  authMethod?: string | undefined
  /** True if the proxy can restart from its cache. */
  hasCache?: boolean
  /** Set for a running process of a client-only sidecar. Such a record is deleted when the process exits. */
  process?: string
  /** The address of such a process, if it is not on the host of `node`. */
  address?: string | undefined
  untilMs: number
}
