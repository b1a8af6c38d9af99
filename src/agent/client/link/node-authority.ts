/** What the HTTPS listener of a client agent needs of a CA. The certificate is that of the node, which the servers sign and renew. */
import type { Validity } from '../../../lib/time/validity.ts'
import { validityOf, type Identity } from './identity.ts'

type ServerCertificate = Pick<Identity, 'certPem' | 'privateKeyPem'> & Validity

/** The part of a CA that listeners use. */
export interface ListenerAuthority {
  readonly trustDomain: string
  /** The names are those that clients use for this agent. */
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

  /** The present certificate: the servers have chosen the names in it. */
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
