/**
 * Adapts the node certificate to the CA interface that a client agent's HTTPS listener needs. The servers sign and renew that certificate.
 */
import type { Validity } from '../../../lib/time/validity.ts'
import { validityOf, type Identity } from './identity.ts'

type ServerCertificate = Pick<Identity, 'certPem' | 'privateKeyPem'> & Validity

/** The part of a CA that listeners use. */
export interface ListenerAuthority {
  readonly trustDomain: string
  /** `names` are the host names and addresses by which clients reach this agent. */
  issueServerCertificate(names: readonly string[]): Promise<ServerCertificate>
  roots(): { value: { roots: readonly { rootCert: string }[] } }
  onRootsChanged(listener: () => void): { close(): void }
}

interface Membership {
  readonly identity: Identity
  onChange(listener: () => void): { close(): void }
}

export class NodeAuthority implements ListenerAuthority {
  readonly #membership: Membership

  constructor(membership: Membership) {
    this.#membership = membership
  }

  get trustDomain(): string {
    return this.#membership.identity.trustDomain
  }

  /** Returns the current node certificate. The requested names are ignored, because the servers choose them. */
  issueServerCertificate(): Promise<ServerCertificate> {
    const { identity } = this.#membership
    const { certPem, privateKeyPem } = identity
    return Promise.resolve({ certPem, privateKeyPem, ...validityOf(identity) })
  }

  roots(): { value: { roots: { rootCert: string }[] } } {
    return { value: { roots: this.#membership.identity.roots.map(rootCert => ({ rootCert })) } }
  }

  onRootsChanged(listener: () => void): { close(): void } {
    return this.#membership.onChange(listener)
  }
}
