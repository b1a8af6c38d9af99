/**
 * Divides the socket source of a process among its sidecars. Sockets and quota reports carry the proxy id, so that no sidecar gets
 * another's sockets or reports from a predecessor or a sibling worker.
 */
import { createServer } from 'node:net'
import type { Siblings } from '../sockets/siblings.ts'
import { scopedName, type OpenSocket, type PortState, type SocketSource } from '../sockets/listening-sockets.ts'

export interface SocketScope extends SocketSource {
  close(): void
}

export class SocketScopes {
  readonly #source: SocketSource
  /** The open scopes. A proxy id that was registered again has two while its former sidecar drains. */
  readonly #scopes = new Set<{ proxyId: string; open: readonly OpenSocket[]; siblings: Siblings }>()

  constructor(source: SocketSource) {
    this.#source = source
    if (!source.siblings) return
    source.siblings.onReport = report => {
      for (const { proxyId, siblings } of this.#scopes) if ('proxyId' in report && report.proxyId === proxyId) siblings.onReport?.(report)
    }
  }

  publicPortState(proxyId: string, { address, port }: { address: string; port: number }): Promise<PortState> {
    const probe = () =>
      new Promise<PortState>(resolve => {
        const server = createServer(socket => socket.destroy())
        // Other errors count as available here; the sidecar reports them when it binds the port.
        server.once('error', ({ code }: NodeJS.ErrnoException) => resolve(code === 'EADDRINUSE' ? 'taken' : 'available'))
        server.listen(port, address, () => server.close(() => resolve('available')))
      }).catch((): PortState => 'available')
    return this.#source.stateOf?.(scopedName(proxyId, 'public'), probe) ?? probe()
  }

  /** Opens the scope of one sidecar. `succeeds`: a predecessor process serves this sidecar. */
  open(proxyId: string, succeeds: boolean): SocketScope {
    const source = this.#source
    const current = () => [...this.#scopes].findLast(each => each.proxyId === proxyId)
    const siblings: Siblings = { send: report => void (current() === scope && source.siblings?.send(Object.assign(report, { proxyId }))) }
    const scope = { proxyId, open: [] as OpenSocket[], siblings }
    this.#scopes.add(scope)
    return {
      shared: source.shared,
      succeeds,
      ...(source.siblings && { siblings }),
      ...(source.outlets && { outlets: settings => void (current() === scope && source.outlets!(settings, proxyId)) }),
      unboundOutlet: () => source.unboundOutlet?.(proxyId),
      freeOutletPort: () => source.freeOutletPort?.(proxyId),
      claim: name => source.claim(scopedName(proxyId, name)),
      bound: (name, server) => source.bound?.(scopedName(proxyId, name), server),
      failed: name => source.failed?.(scopedName(proxyId, name)),
      changed: open => {
        scope.open = open.map(each => ({ ...each, name: scopedName(proxyId, each.name) }))
        source.changed?.([...this.#scopes].flatMap(each => each.open))
      },
      // Do not close the unclaimed sockets: other sidecars may still claim theirs.
      settled: () => {},
      close: () => {
        this.#scopes.delete(scope)
        if (!current()) source.outlets?.(undefined, proxyId)
      },
    }
  }
}
