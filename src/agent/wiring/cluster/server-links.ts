/**
 * Connections from this server to the node ports of the other servers. Each is opened when it is first needed, and closed when its server
 * has stopped.
 */
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { keepCertificateFresh, type ServerCertificate } from '../../identity/ca/fresh-certificate.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { Connection } from '../../client/link/connection.ts'
import { TunnelAgent } from '../../client/relay/relay.ts'
import { serversTopic, type ServerRecord } from '../../nodes/servers/server-table.ts'
import type { Servers } from '../../nodes/servers/servers.ts'

export interface ServerLinksOptions {
  servers: Servers
  tables: Pick<Tables, 'subscribe'>
  ca: Pick<CertificateAuthority, 'issueServerCertificate' | 'onRootsChanged' | 'roots' | 'trustDomain'>
  datacenter: string
  clock: Clock
  logger: Logger
}

export interface ServerLink {
  /** Identifies the server's process and address, so that a restarted server gets a new link. */
  key: string
  connection: Connection
  /** Tunnels for requests to that server's HTTP API. */
  tunnels: TunnelAgent
  /** Resolves after the first attempt to connect. */
  opened: Promise<void>
}

export class ServerLinks {
  readonly #options: ServerLinksOptions
  readonly #links = new Map<string, ServerLink>()
  #certificate: Promise<ServerCertificate> | undefined
  #current: ServerCertificate | undefined
  #rotation: { close(): void } | undefined
  readonly #subscription: { close(): void }
  #closed = false

  constructor(options: ServerLinksOptions) {
    this.#options = options
    this.#subscription = options.tables.subscribe(
      () => [serversTopic],
      () => this.#closeEnded(),
    )
    // Request the certificate early, so that the first request need not wait for it.
    void this.#ready()
  }

  /** Returns the link to a server. Returns undefined if that server has no node port yet, or this one has no certificate or is closed. */
  async to(server: ServerRecord): Promise<ServerLink | undefined> {
    const { ca, datacenter, clock, logger } = this.#options
    if (!(await this.#ready()) || this.#closed || server.nodePort === 0) return undefined
    const known = this.#links.get(server.id)
    if (known?.key === keyOf(server)) return known
    if (known) close(known)
    const connection = new Connection({
      addresses: () => [{ host: server.address, port: server.nodePort }],
      identity: () => ({
        ...this.#current!,
        roots: ca.roots().value.roots.map(root => root.rootCert),
        trustDomain: ca.trustDomain,
        datacenter,
      }),
      clock,
      logger,
    })
    const tunnels = new TunnelAgent(() => connection.tunnel())
    const link = { key: keyOf(server), connection, tunnels, opened: connection.open() }
    this.#links.set(server.id, link)
    return link
  }

  close(): void {
    this.#closed = true
    this.#subscription.close()
    this.#rotation?.close()
    for (const link of this.#links.values()) close(link)
    this.#links.clear()
  }

  #closeEnded(): void {
    const alive = new Set(this.#options.servers.list().value.map(keyOf))
    for (const [id, link] of this.#links) {
      if (alive.has(link.key)) continue
      close(link)
      this.#links.delete(id)
    }
  }

  /** Obtains this server's certificate if necessary. Resolves to false if that fails. */
  #ready(): Promise<boolean> {
    this.#certificate ??= this.#firstCertificate()
    return this.#certificate.then(
      () => true,
      (error: unknown) => {
        this.#certificate = undefined
        this.#options.logger.warn({ error: messageOf(error) }, 'no certificate for connections to the other servers; trying again')
        return false
      },
    )
  }

  async #firstCertificate(): Promise<ServerCertificate> {
    const { ca, clock, logger } = this.#options
    const first = await ca.issueServerCertificate()
    this.#current = first
    if (this.#closed) return first
    const issue = () => ca.issueServerCertificate()
    this.#rotation = keepCertificateFresh(first, { ca, issue, use: next => (this.#current = next), server: 'relaying', clock, logger })
    return first
  }
}

function keyOf({ id, startedAt, address, nodePort }: ServerRecord): string {
  return `${id} ${startedAt} ${address} ${nodePort}`
}

function close({ connection, tunnels }: ServerLink): void {
  tunnels.destroy()
  connection.close()
}
