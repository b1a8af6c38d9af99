/**
 * One side of a peering for tests: store, tables, catalog, peerings and gRPC server of a cluster on loopback, wired as the agent wires
 * them. It can be stopped and started again with the same data and port. `close` removes everything.
 */
import { CertificateAuthority } from '../../../../src/agent/identity/ca/authority.ts'
import { Catalog } from '../../../../src/agent/state/catalog/catalog.ts'
import { ConfigEntries } from '../../../../src/agent/state/catalog/entries/config-entries.ts'
import { Tables } from '../../../../src/agent/state/catalog/tables/tables.ts'
import { startEnvoyPort } from '../../../../src/agent/apis/grpc/envoy-port.ts'
import { startGrpcServer, type GrpcServer } from '../../../../src/agent/apis/grpc/server.ts'
import { Peerings, type PeeringsOptions } from '../../../../src/agent/mesh/peering/peerings.ts'
import { openStore } from '../../../../src/agent/state/catalog/open-store.ts'
import type { Store } from '../../../../src/agent/state/store/store.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { Registry } from '../../../../src/lib/metrics.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { eventually as until } from '../../../support/until.ts'

export { eventually as until } from '../../../support/until.ts'

export class Cluster {
  readonly datacenter: string
  readonly #clusterId: string | undefined
  readonly #dir: string
  readonly #options: Partial<PeeringsOptions>
  store!: Store
  tables!: Tables
  catalog!: Catalog
  configEntries!: ConfigEntries
  ca!: CertificateAuthority
  peerings!: Peerings
  metrics = new Registry()
  grpcServer: GrpcServer | undefined
  plaintext: Pick<GrpcServer, 'port' | 'close'> | undefined
  /** Kept across restarts. */
  #port = 0

  private constructor(datacenter: string, options: Partial<PeeringsOptions>, clusterId: string | undefined) {
    this.datacenter = datacenter
    this.#clusterId = clusterId
    this.#options = options
    this.#dir = temporaryDirectory('peering')
  }

  static async start(datacenter: string, options: Partial<PeeringsOptions> = {}, clusterId?: string): Promise<Cluster> {
    const cluster = new Cluster(datacenter, options, clusterId)
    await cluster.start()
    return cluster
  }

  async start(): Promise<void> {
    const logger = silentLogger()
    this.store = await openStore({ dir: this.#dir, logger })
    this.tables = await Tables.open(this.store)
    const { store, tables, datacenter } = this
    this.catalog = new Catalog({ store, tables, datacenter })
    this.configEntries = new ConfigEntries({ store, tables, datacenter })
    this.metrics = new Registry()
    this.ca = await CertificateAuthority.open({ store, tables, datacenter, clock: systemClock, logger, clusterId: this.#clusterId })
    const { ca } = this
    this.peerings = new Peerings({
      store,
      tables,
      ca,
      datacenter,
      clock: systemClock,
      logger,
      metrics: this.metrics,
      addresses: () => [`127.0.0.1:${this.#port}`],
      enabled: { peering: true, connect: true, grpcTls: true },
      allowPlaintext: false,
      ...this.#options,
    })
    this.grpcServer = await startGrpcServer({
      address: '127.0.0.1',
      port: this.#port,
      ca,
      peerings: this.peerings,
      logger,
    })
    this.#port = this.grpcServer.port
    const addresses = [{ host: '127.0.0.1', port: 0 }]
    this.plaintext = await startEnvoyPort({ addresses, peerings: this.peerings, serveEnvoy: () => {} })
    await this.peerings.start()
  }

  /** Stops like a process that ends: the peerings stay. */
  async stop(): Promise<void> {
    await Promise.all([this.grpcServer?.close(), this.plaintext?.close()])
    this.grpcServer = undefined
    await this.peerings.close()
    this.ca.close()
    this.tables.close()
    await this.store.close()
  }

  async close(): Promise<void> {
    if (this.grpcServer) await this.stop()
  }

  async export(services: Record<string, string[]>): Promise<void> {
    await this.configEntries.write({
      kind: 'exported-services',
      name: 'default',
      services: Object.entries(services).map(([name, peers]) => ({ name, consumers: peers.map(peer => ({ peer })) })),
      createIndex: 0,
      modifyIndex: 0,
    })
  }

  async register(node: string, id: string, service: string, status = 'passing', extra: object = {}): Promise<void> {
    await this.catalog.register({
      node,
      address: '10.0.0.1',
      service: { id, service, port: 8080, ...extra },
      check: { checkId: `${id}-check`, name: 'check', status, serviceId: id },
    })
  }

  /** Ids of the imported instances of a service, with their check status. */
  imported(service: string, peer: string): string[] {
    return this.tables
      .instances(service, peer)
      .value.map(({ service: { id }, checks }) => [id, ...checks.map(check => check.status)].join(' '))
  }

  state(name: string): string | undefined {
    return this.peerings.read(name).value?.state
  }
}

/** Peers two clusters: `dialer` redeems a token of `acceptor`. Each calls the other by its datacenter. */
export async function peer(acceptor: Cluster, dialer: Cluster): Promise<void> {
  const peeringToken = await acceptor.peerings.generateToken({ peerName: dialer.datacenter })
  await dialer.peerings.establish({ peerName: acceptor.datacenter, peeringToken })
  await until(() => acceptor.state(dialer.datacenter) === 'ACTIVE' && dialer.state(acceptor.datacenter) === 'ACTIVE')
}
