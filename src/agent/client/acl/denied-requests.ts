/**
 * Reports to the servers which requests this agent denied, or would deny if ACLs were enforced. Identical denials are counted and sent
 * together. They are buffered while no server is reachable.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import { nodeApi } from '../../../wire/cluster/node-link.ts'
import type { DeniedRequests as Message } from '../../../wire/cluster/token-rules.ts'
import type { Asking } from '../../identity/acl/denials.ts'
import type { ServerLink } from '../link/server-link.ts'

type Denied = Message['denials'][number]

const limits = { kept: 1000, sent: 256, textLength: 1024 } as const
const gatherMs = 1000
const retryMs = 30_000

export class DeniedRequests {
  readonly #link: Pick<ServerLink, 'call'>
  readonly #clock: Clock
  #waiting = new Map<string, Denied>()
  #timer: Timer | undefined
  #closed = false

  constructor({ link, clock }: { link: Pick<ServerLink, 'call'>; clock: Clock }) {
    this.#link = link
    this.#clock = clock
  }

  /** `permissions` is empty if the token is unknown. */
  note({ accessorId, from, request }: Asking, permissions: readonly Permission[], isDenied: boolean): void {
    for (const permission of permissions.length === 0 ? [undefined] : permissions) {
      this.#add({
        accessorId,
        from: short(from),
        request: short(request),
        ...(permission && { permission: { ...permission, ...(permission.name !== undefined && { name: short(permission.name) }) } }),
        isDenied,
        count: 1,
      })
    }
    this.#plan(gatherMs)
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
  }

  #add(denied: Denied): void {
    const key = JSON.stringify({ ...denied, count: 0 })
    const known = this.#waiting.get(key)
    if (known) known.count += denied.count
    else if (this.#waiting.size < limits.kept) this.#waiting.set(key, denied)
  }

  #plan(ms: number): void {
    if (this.#closed || this.#waiting.size === 0) return
    this.#timer ??= this.#clock.after(ms, () => void this.#send())
  }

  async #send(): Promise<void> {
    const denials = [...this.#waiting.values()]
    this.#waiting = new Map()
    let sent = 0
    try {
      while (sent < denials.length) {
        const message: Message = { denials: denials.slice(sent, sent + limits.sent) }
        await this.#link.call(nodeApi.denied, Buffer.from(JSON.stringify(message)), { timeoutMs: 5000 })
        sent += message.denials.length
      }
    } catch {
      // Buffer the unsent denials for the next attempt. This agent has already logged them.
      for (const each of denials.slice(sent)) this.#add(each)
    }
    this.#timer = undefined
    this.#plan(sent < denials.length ? retryMs : gatherMs)
  }
}

function short(text: string): string {
  return text.slice(0, limits.textLength)
}
