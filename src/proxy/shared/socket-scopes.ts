/**
 * Divides the socket source of a process among its sidecars. Sockets and quota reports carry the proxy id, so that no sidecar gets those
 * of another from a predecessor or a sibling worker.
 */
import { createServer } from 'node:net'
import type { Siblings } from '../sockets/siblings.ts'
import { scopedName, type OpenSocket, type PortState, type SocketSource } from '../sockets/listening-sockets.ts'

export interface SocketScope extends SocketSource {
  close(): void
}

export class SocketScopes {
  readonly #source: SocketSource
  /** An id that was registered again has two scopes, while the former drains. */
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
        // The sidecar reports other errors.
        server.once('error', ({ code }: NodeJS.ErrnoException) => resolve(code === 'EADDRINUSE' ? 'taken' : 'available'))
        server.listen(port, address, () => server.close(() => resolve('available')))
      }).catch((): PortState => 'available')
    return this.#source.stateOf?.(scopedName(proxyId, 'public'), probe) ?? probe()
  }

  /** `succeeds`: a predecessor serves this sidecar. */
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
      claim: name => source.claim(scopedName(proxyId, name)),
      bound: (name, server) => source.bound?.(scopedName(proxyId, name), server),
      failed: name => source.failed?.(scopedName(proxyId, name)),
      changed: open => {
        scope.open = open.map(each => ({ ...each, name: scopedName(proxyId, each.name) }))
        source.changed?.([...this.#scopes].flatMap(each => each.open))
      },
      // Other sidecars may still claim their sockets.
      settled: () => {},
      close: () => {
        this.#scopes.delete(scope)
        if (!current()) source.outlets?.(undefined, proxyId)
      },
    }
  }
}
