/**
 * Handles the requests by which proxy processes change the service names that their snapshot stream subscribes to
 * (wire/snapshots/name-subscriptions.ts). Each request is authorized by a single-use key, which the process received on its already authorized
 * stream.
 */
import { randomUUID } from 'node:crypto'
import type { IncomingMessage } from 'node:http'
import { readLimited } from '../../../lib/net/read-limited.ts'
import { applyNameChange, NameChange, nameLimits } from '../../../wire/snapshots/name-subscriptions.ts'

interface Stream {
  names: Set<string>
  /** Called when `names` have changed. The stream accepts the next change once it has a new key. */
  onChange(added: readonly string[]): void
}

export class NameChanges {
  readonly #byKey = new Map<string, Stream>()

  newKey(stream: Stream): string {
    const key = randomUUID()
    this.#byKey.set(key, stream)
    return key
  }

  revoke(key: string): void {
    this.#byKey.delete(key)
  }

  /** Resolves to false unless a stream accepts the change. Rejects if the request is malformed. */
  async take(request: IncomingMessage): Promise<boolean> {
    const body = await readLimited(request, nameLimits.changeBytes)
    const change = NameChange.parse(JSON.parse(body.toString()))
    const stream = this.#byKey.get(change.key)
    if (!stream || !applyNameChange(stream.names, change)) return false
    this.revoke(change.key)
    stream.onChange(change.add)
    return true
  }
}
