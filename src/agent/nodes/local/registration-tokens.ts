/**
 * Stores the token that registered each service of this host, sealed with the cluster key. A server needs that token to accept the service
 * of a client agent. A proxy's configuration is built with that token's permissions, in addition to those of the proxy's own token.
 */
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Op, Store } from '../../state/store/store.ts'

type Registered = readonly [service: Pick<NodeService, 'id' | 'kind'>, token: string]

export class RegistrationTokens {
  readonly #store: Store
  readonly #clientNode: string | undefined
  readonly #listeners = new Set<{ serviceId: string; check: () => void }>()
  #secrets = new Map<string, string>()

  private constructor(store: Store, clientNode: string | undefined) {
    this.#store = store
    this.#clientNode = clientNode
  }

  /** `clientNode` is absent on a server, which needs only the tokens of proxies. */
  static async open(store: Store, clientNode?: string): Promise<RegistrationTokens> {
    const tokens = new RegistrationTokens(store, clientNode)
    tokens.#secrets = readTokens((await store.list(tokens.#keyOf(''))).entries)
    return tokens
  }

  /** Returns the token that registered a service, or an empty string if it has none. */
  of(serviceId: string): string {
    return this.#secrets.get(serviceId) ?? ''
  }

  /**
   * Calls `listener` when the service is registered with another token. A registration with the proxy's own token (`own`) counts as one
   * without a token.
   */
  onReplaced(serviceId: string, own: string, listener: () => void): { close(): void } {
    const added = () => (this.of(serviceId) === own ? '' : this.of(serviceId))
    const present = added()
    const check = () => {
      if (added() !== present) listener()
    }
    const entry = { serviceId, check }
    this.#listeners.add(entry)
    return { close: () => void this.#listeners.delete(entry) }
  }

  async keep(registered: readonly Registered[]): Promise<void> {
    await this.#write(registered)
    for (const [{ id }] of registered) for (const each of this.#listeners) if (each.serviceId === id) each.check()
  }

  /** Deletes the tokens of these services. Listeners are not called, because the stream of a deregistered proxy stays open while it drains. */
  remove(services: readonly NodeService[]): Promise<void> {
    return this.#write(services.map(each => [each, '']))
  }

  /** Rewrites the token of a service if the stored one differs. Call it when the store may have been reverted to a backup. */
  async storeAgain(service: string): Promise<void> {
    const stored = await this.#store.get(this.#keyOf(service))
    const token = this.of(service)
    if ((readTokens(stored ? [stored] : []).get(service) ?? '') !== token) await this.#store.txn({ ops: [this.#opOf({ service, token })] })
  }

  #opOf(record: { service: string; token: string }): Op {
    const key = this.#keyOf(record.service)
    return record.token === '' ? { op: 'delete', key } : { op: 'put', key, value: Buffer.from(JSON.stringify(record)) }
  }

  async #write(registered: readonly Registered[]): Promise<void> {
    const changed = registered
      .map(([{ id, kind }, token]) => ({ service: id, token: kind || this.#clientNode !== undefined ? token : '' }))
      .filter(({ service, token }) => this.of(service) !== token)
    if (changed.length === 0) return
    await this.#store.txn({ ops: changed.map(record => this.#opOf(record)) })
    for (const { service, token } of changed) {
      if (token === '') this.#secrets.delete(service)
      else this.#secrets.set(service, token)
    }
  }

  #keyOf(serviceId: string): string {
    return this.#clientNode === undefined ? keys.localProxyToken(serviceId) : keys.localToken(this.#clientNode, serviceId)
  }
}

/** The tokens in stored records, by service id. */
export function readTokens(entries: readonly { value: Uint8Array }[]): Map<string, string> {
  const records = entries.map(({ value }) => JSON.parse(Buffer.from(value).toString()) as { service: unknown; token: unknown })
  return new Map(records.map(({ service, token }) => [String(service), String(token)]))
}
