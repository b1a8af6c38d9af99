/**
 * The peering streams of this cluster, and their writes to the store, for one leadership term of this server. Each term has its own
 * instance. Once the term is over, the streams close and nothing that they received is written any more.
 */
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Locality } from '../../../mesh/catalog/node.ts'
import { dialledServers, type Peering, type StoredPeering } from '../../../mesh/peering/peering.ts'
import { actingAs } from '../../lib/actor.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { Catalog } from '../../state/catalog/catalog.ts'
import type { Term } from '../../state/store/leader-election.ts'
import { localGatewayAddresses, serverAddresses, type PeeringServersOptions } from './addresses.ts'
import type { Link, StreamHandler } from './driver.ts'
import { Exporter } from './exporter.ts'
import { Importer, type ImportLimits } from './importer.ts'
import { PeeringRuntime, type OpenedStream } from './peering-runtime.ts'
import { PeeringRecords } from './records.ts'
import type { DialerSecrets } from './secrets.ts'
import type { Identity } from './session-state.ts'
import type { PeerTransport, Target } from './transport.ts'
import { defaultPartition, otherPartition } from '../../../mesh/names/partition-name.ts'
import { generationsOf, peerVersionOf } from '../../../wire/peering/freshness.ts'
import type { ReplicationMessage } from '../../../wire/gen/peerstream.ts'

export interface PeerStreamsOptions extends PeeringServersOptions {
  build?: string | undefined
  term: Term
  ca: Pick<CertificateAuthority, 'trustDomain' | 'roots'>
  datacenter: string
  locality?: Locality | undefined
  clock: Clock
  logger: Logger
  importLimits?: ImportLimits
  transport: PeerTransport
  random: () => number
  /** Called when the peer has deleted the peering. */
  onTerminated: (runtime: PeeringRuntime) => void
}

export class PeerStreams {
  readonly #options: PeerStreamsOptions
  /** The running peerings, by peering id. */
  readonly #runtimes = new Map<string, PeeringRuntime>()
  #isOver = false
  /** `records` and `catalog` write through the term's store, which refuses writes once the term is over. */
  readonly records: PeeringRecords
  readonly catalog: Catalog

  constructor(options: PeerStreamsOptions) {
    const { term, tables, datacenter } = options
    this.#options = options
    this.records = new PeeringRecords(term.store, tables)
    this.catalog = new Catalog({ store: term.store, tables, datacenter })
  }

  get(peeringId: string): PeeringRuntime | undefined {
    return this.#runtimes.get(peeringId)
  }

  all(): PeeringRuntime[] {
    return [...this.#runtimes.values()]
  }

  forget(peeringId: string): void {
    this.#runtimes.delete(peeringId)
  }

  /** Stops all streams permanently. */
  async stop(): Promise<void> {
    this.#isOver = true
    const runtimes = this.all()
    this.#runtimes.clear()
    await Promise.all(runtimes.map(each => each.stop({ cancel: true })))
  }

  /** Takes over a stream that a peer dialled. */
  accept(peering: Peering, link: Link, opened: OpenedStream): StreamHandler {
    return this.#runtimeOf(peering).begin(this.#identity(peering, ''), link, opened)
  }

  async dial(peering: Peering, justEstablished: boolean): Promise<void> {
    const { secrets } = await this.records.secrets(peering.id)
    if (secrets?.role !== 'dialer' || secrets.stream === undefined || peering.hold || this.#isOver) return
    const targets = () => this.#targets(peering, secrets)
    const onAnswer = (target: Target, first: ReplicationMessage) => {
      this.#answered(peering, target, first).catch((error: unknown) => {
        this.#options.logger.warn(
          { peer: peering.name, error: messageOf(error) },
          'storing the generation or the addresses of the peer failed',
        )
      })
    }
    this.#runtimeOf(peering).dial(this.#identity(peering, secrets.stream), targets, justEstablished, onAnswer)
  }

  #runtimeOf(peering: Peering): PeeringRuntime {
    const known = this.#runtimes.get(peering.id)
    if (known) return known
    const { term, tables, ca, clock, logger, datacenter, importLimits, transport, random, onTerminated } = this.#options
    const importer = new Importer({
      tables,
      catalog: this.catalog,
      records: this.records,
      ownTrustDomain: ca.trustDomain,
      peer: peering.name,
      clock,
      limits: importLimits,
      onAddresses: () => runtime.readdress(),
      onHeld: () => runtime.leave(),
    })
    const exporter = new Exporter({
      tables,
      ca,
      datacenter,
      peer: peering.name,
      serverAddresses: isDialer(peering) ? undefined : () => serverAddresses(this.#options),
    })
    const runtime: PeeringRuntime = new PeeringRuntime({
      build: this.#options.build,
      id: peering.id,
      name: peering.name,
      term,
      tables,
      importer,
      exporter,
      transport,
      clock,
      random,
      logger,
      onTerminated: () => onTerminated(runtime),
      onCopy: () => void this.#reportCopy(peering.name),
    })
    this.#runtimes.set(peering.id, runtime)
    return runtime
  }

  /** Stores the peer's generation and version, and forgets its former addresses once a currently listed one has responded. */
  async #answered(peering: Peering, { address, former }: Target, { Payload: first }: ReplicationMessage): Promise<void> {
    const { id, name } = peering
    const generation = first?.$case === 'heartbeat' && generationsOf(first.value).own
    if (generation) await this.records.noteGeneration(peering, generation)
    await this.records.noteVersion(peering, first?.$case === 'heartbeat' ? peerVersionOf(first.value) : undefined)
    const { tables, logger } = this.#options
    const current: StoredPeering | undefined = tables.peeringById(id)
    if (!current?.formerServerAddresses) return
    if (former) {
      const given = current.peerServerAddresses?.join(', ')
      logger.warn({ peer: name, address, given }, 'no address listed by the peer answers; connected to a former address')
      return
    }
    await this.records.update(name, stored => {
      if (stored?.id !== id) return undefined
      const { formerServerAddresses: _former, ...rest } = stored
      return rest
    })
  }

  async #reportCopy(peer: string): Promise<void> {
    const { clock, logger } = this.#options
    try {
      const report = () => this.records.peerKeys.reportCopy(peer, { atMs: clock.nowMs() })
      if (await actingAs({ operation: 'peering copy', name: `peer ${peer}` }, report))
        logger.warn({ peer }, 'two servers connect with the secret of one peer; see isthmus status')
    } catch (error) {
      logger.warn({ peer, error: messageOf(error) }, 'failed to store the report of a copied peer; retrying at its next attempt')
    }
  }

  #targets(peering: Peering, secrets: DialerSecrets): Target[] {
    const current = this.#options.tables.peeringById(peering.id) ?? peering
    const { tables } = this.#options
    // The peering has the CA roots of the peering token until a trust bundle replaces them, so a root that the peer has dropped no longer
    // verifies its servers. A peering that began in plaintext then changes to TLS, as in Consul: the addresses that arrive later are TLS
    // addresses.
    const { serverName, addresses } = dialledServers(current)
    const caPems = serverName === '' ? secrets.tokenCa : (current.peerCaPems ?? secrets.tokenCa)
    const { manualServerAddresses: manual = [], formerServerAddresses: former = [] } = current as StoredPeering
    return [
      ...localGatewayAddresses(tables).map(address => ({ address, serverName, caPems, isLocal: true })),
      ...addresses.map(address => ({ address, serverName, caPems })),
      ...(manual.length > 0 ? [] : former).map(address => ({ address, serverName, caPems, former: true })),
    ]
  }

  #identity(peering: Peering, streamSecret: string): Identity {
    const dialer = isDialer(peering)
    return {
      role: dialer ? 'dialer' : 'acceptor',
      peerId: dialer ? peering.peerId! : peering.id,
      peerName: peering.name,
      streamSecret,
      remote: ownLocation(this.#options),
      term: this.#options.term.number,
    }
  }
}

/** True if this cluster redeemed the peering token, and so dials the peer. */
export function isDialer(peering: Peering): boolean {
  return (peering.peerId ?? '') !== ''
}

/** The location of a cluster, as sent to peers. */
export function ownLocation({
  tables,
  datacenter,
  locality,
}: Pick<PeerStreamsOptions, 'tables' | 'datacenter' | 'locality'>): Identity['remote'] {
  return { partition: otherPartition(tables.partitionName, defaultPartition) ?? '', datacenter, ...(locality?.region && { locality }) }
}
