/** Keeps the certificates of an Envoy valid: its own, one for each service behind a terminating gateway, and those that an edge gateway shows to clients. */
import type { Logger } from '../../../lib/log.ts'
import type { EnvoyKeys } from '../../../mesh/envoy/tls.ts'
import type { Plan } from '../../../mesh/plan/plan.ts'
import type { InternalClient } from '../../../api-client/internal-client.ts'
import { Certificates } from '../../../proxy/control/certificates.ts'
import { Leaf } from '../../../proxy/control/leaf.ts'

export interface KeyringOptions {
  agent: InternalClient
  proxyId: string
  logger: Logger
  onChange(): void
}

/**
 * How long the first configuration waits for all certificates. A reconnecting Envoy would otherwise lose the listeners whose certificates
 * are missing.
 */
const timeoutMs = 10_000

export class Keyring {
  readonly #options: KeyringOptions
  readonly #own: Leaf
  readonly #linked = new Map<string, Leaf>()
  #inline: Certificates | undefined
  #plan: Plan | undefined
  #waitTimer: NodeJS.Timeout | undefined
  #takesSome = false

  constructor(options: KeyringOptions) {
    this.#options = options
    this.#own = this.#leafOf()
  }

  /** The certificates and keys; undefined until enough of them are available to configure the Envoy. */
  get keys(): EnvoyKeys | undefined {
    const leaf = this.#own.identity
    if (leaf === undefined || leaf.uri !== this.#plan?.self.spiffeId) return undefined
    this.#takesSome ||= [...this.#linked.values()].every(each => each.identity !== undefined) && !this.#inline?.missing.length
    if (!this.#takesSome) return undefined
    return { leaf, linked: service => this.#linked.get(service)?.identity, inline: certificate => this.#inline?.pair(certificate) }
  }

  follow(plan: Plan): void {
    const { self } = (this.#plan = plan)
    const { pems: roots = [], revoked } = plan.roots.get(self.trustDomain) ?? {}
    if (this.#isNew(this.#own, self, roots, revoked)) this.#own.setIdentity(self.spiffeId, roots, self.dnsNames, revoked)
    if (plan.kind === 'gateway') return
    for (const [service, leaf] of this.#linked) if (!plan.linked.has(service) && this.#linked.delete(service)) leaf.close()
    for (const [service, { resource }] of plan.linked) {
      const leaf = this.#linked.get(service) ?? this.#leafOf(service)
      this.#linked.set(service, leaf)
      if (this.#isNew(leaf, resource.self, roots)) leaf.setIdentity(resource.self.spiffeId, roots)
    }
    const inline = plan.listeners.flatMap(({ tls }) => tls?.certificates.filter(({ source }) => source === 'inline') ?? [])
    if (inline.length > 0) this.#inline ??= new Certificates(this.#options)
    void this.#inline?.update(inline, undefined)
    this.#waitTimer ??= setTimeout(() => this.#stopWaiting(), timeoutMs).unref()
  }

  checkExpiry(): void {
    for (const leaf of [this.#own, ...this.#linked.values()]) leaf.checkExpiry()
  }

  serversReturned(): void {
    for (const leaf of [this.#own, ...this.#linked.values()]) leaf.serversReturned()
  }

  close(): void {
    clearTimeout(this.#waitTimer)
    this.#inline?.close()
    for (const leaf of [this.#own, ...this.#linked.values()]) leaf.close()
  }

  readonly #told = new WeakMap<Leaf, readonly unknown[]>()

  /**
   * Whether `facts` (the proxy's `self` resource and the roots) have changed for this leaf certificate. This avoids needless calls of
   * `setIdentity`, which verifies the chain each time and would dominate the cost of a health change.
   */
  #isNew(leaf: Leaf, ...facts: unknown[]): boolean {
    const before = this.#told.get(leaf)
    this.#told.set(leaf, facts)
    return facts.some((each, i) => each !== before?.[i])
  }

  #stopWaiting(): void {
    if (this.#takesSome) return
    this.#takesSome = true
    this.#options.onChange()
  }

  #leafOf(service?: string): Leaf {
    const { agent, proxyId, logger } = this.#options
    const isDeregistered = () => this.#plan?.self.deregistered === true
    return new Leaf({
      agent,
      proxyId,
      logger,
      isDeregistered,
      onLeaf: () => this.#options.onChange(),
      ...(service !== undefined && { service }),
    })
  }
}
