/**
 * The multiplexed connections of one upstream through gateways. When one goes silent, its server is asked over the others which calls have
 * arrived (io/fence.ts). A call that was sent is repeated only after that reply.
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import type { PooledConnection } from './pooled-connection.ts'
import { sessionKeyOf, type FenceableSession, type SessionKey } from '../io/fence.ts'

export interface Sibling extends PooledConnection {
  readonly session: FenceableSession
  /** The server understands fence requests, or ignores them. */
  readonly carriesFences: boolean
  /** Repeats the calls after `lastAccepted`, which the server will never process. The reply has arrived over `via`. */
  fenced(lastAccepted: number, via: this): void
}

export class SiblingConnections {
  /** `asked` holds the connections that have carried a request to fence this one. */
  readonly #all = new Map<Sibling, { key: SessionKey; asked?: WeakSet<Sibling>; isFenced?: boolean }>()

  add<C extends Sibling>(connection: C, socket: Socket): C {
    this.#all.set(connection, { key: sessionKeyOf(socket as TLSSocket) })
    socket.once('close', () => this.#all.delete(connection))
    connection.isFenceable = true
    connection.session.onFence = (key, lastAccepted) => {
      for (const [each, state] of this.#all) {
        if (state.key[0] !== key || !state.asked || state.isFenced) continue
        state.isFenced = true
        each.fenced(lastAccepted, connection)
      }
    }
    return connection
  }

  get usable(): Sibling[] {
    return [...this.#all.keys()].filter(each => each.state === 'READY' && !each.isSilent)
  }

  /** Called periodically. Returns true while calls on a silent connection wait for another path. */
  fenceSilent(): boolean {
    let isWaiting = false
    for (const [each, state] of this.#all) {
      if (!each.isSilent || state.isFenced || !each.carriesFences || !each.hasMovableCalls) continue
      isWaiting = true
      state.asked ??= new WeakSet()
      // Ask over every connection, because it is not known which of them lead to the same instance.
      for (const other of this.usable) {
        if (!other.carriesFences || state.asked.has(other)) continue
        state.asked.add(other)
        other.session.sendFence(...state.key)
      }
    }
    return isWaiting
  }
}
