/**
 * Tracks the app's HTTP connections to addresses that lead into the mesh. A Kubernetes Service may get other backends while such a
 * connection is open, and its former upstream may then have no endpoint. The connection is then drained, and its remaining requests go to a
 * current backend.
 */
import { ChurnMap } from '../../lib/collections/churn.ts'
import { retire } from '../io/retire.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import type { ClientSocket } from '../sockets/client-socket.ts'
import type { Router } from './router.ts'

interface Target {
  protocol: string
  router: Router
}

interface AddressClient {
  /** The `host:port` that the app has dialled. */
  key: string
  target: Target
  served: ServedConnection
}

export class AddressClients {
  readonly #open = new ChurnMap<ClientSocket, AddressClient>()

  /** `serve` gets the function that returns the router for each request. */
  add(socket: ClientSocket, key: string, target: Target, serve: (router: () => Router) => ServedConnection): ServedConnection {
    const client = { key, target }
    const served = serve(() => client.target.router)
    this.#open.set(socket, Object.assign(client, { served }))
    socket.once('close', () => this.#open.delete(socket))
    return served
  }

  update(targetsOf: (key: string) => Target[]): void {
    for (const [socket, client] of this.#open) {
      const targets = targetsOf(client.key)
      if (targets.includes(client.target)) continue
      retire(socket, client.served)
      const successor = targets.find(each => each.protocol === client.target.protocol)
      if (successor) client.target = successor
      // Only a new connection can reach a pod without a sidecar, or one with another protocol.
      else client.served.closeWhenIdle?.()
    }
  }
}
