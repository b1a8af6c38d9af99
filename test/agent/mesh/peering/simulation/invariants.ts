/**
 * Rules that hold at every moment of a simulation, and at its end. In the end, what is imported equals what is exported. At no moment is
 * anything visible that was not exported, or a set in parts, and no peering is ACTIVE without hearing from its peer or with data that ended
 * long ago.
 */
import { silenceMs } from '../../../../../src/agent/mesh/peering/session-state.ts'
import type { WatchBatch } from '../../../../../src/agent/state/store/store.ts'
import { typeUrls } from '../../../../../src/wire/peering/peer-stream.ts'
import type { Cluster, Process } from './cluster.ts'
import { ExportHistory } from './export-history.ts'
import type { Network, Passing } from './network.ts'
import type { Timeline } from './timeline.ts'
import { exportedNames, exportedView, importedText, importedView } from './views.ts'

/** One direction of a peering, with the name that each side has for the other. */
export interface Way {
  exporter: Cluster
  importer: Cluster
  /** The exporter's name for the importer. */
  peer: string
  /** The importer's name for the exporter. */
  source: string
}

/** A dead network is noticed after the silence timeout. Data in flight or waiting for the disk may be older by this much. */
const underWayMs = 15_000
const staleMs = silenceMs + underWayMs
/** A new stream sends everything again, which takes time on a slow network. */
const resyncMs = 30_000

const local = /^(?:node|service|check|config)\//
const importedRecord = /^imported\/([^/]+)\/(.+)$/

export class Invariants {
  readonly #ways: Way[]
  readonly #timeline: Timeline
  readonly #network: Network
  readonly #violate: (what: string) => void
  readonly #exportHistory = new ExportHistory()

  constructor(options: { ways: Way[]; timeline: Timeline; network: Network; violate: (what: string) => void }) {
    this.#ways = options.ways
    this.#timeline = options.timeline
    this.#network = options.network
    this.#violate = options.violate
  }

  /** The stored data of a cluster are there. */
  started(cluster: Cluster): void {
    this.#noteExports(cluster)
  }

  /** The stored data of a cluster have changed. */
  changed(cluster: Cluster, { events }: WatchBatch): void {
    if (events.some(event => local.test(event.key))) this.#noteExports(cluster)
  }

  /** The tables of a process have applied a revision. */
  applied(cluster: Cluster, process: Process, { events }: WatchBatch): void {
    for (const { key } of events) {
      const [, source, service] = importedRecord.exec(key) ?? []
      if (source !== undefined) this.#checkImported(cluster, process, source, decodeURIComponent(service!))
    }
  }

  /** Only the leading server of a cluster exports anything. The others may know less, and could take back what it has sent. */
  sent(clusters: readonly Cluster[], { stream, from, message: { Payload: payload } }: Passing): void {
    if (payload?.$case !== 'response' || payload.value.ResourceURL === typeUrls.addresses) return
    const { cluster, address } = stream.hosts[from] as Process
    const leader = clusters.find(each => each.name === cluster)?.elected
    if (leader !== undefined && !address.startsWith(`${leader}:`)) this.#violate(`${address} exports, although ${leader} leads`)
  }

  /** Called periodically. */
  check(): void {
    for (const way of this.#ways) {
      for (const process of way.importer.processes) {
        if (process.isPaused) continue
        const peering = process.peerings.read(way.source).value
        if (peering?.state === 'ACTIVE') this.#checkActive(way, process)
        const { state, ageMs } = peering?.streamStatus.freshness ?? {}
        if (state === 'FRESH') this.#checkTrue(way, process, `FRESH, ${ageMs} ms old`, ageMs! + underWayMs)
      }
    }
  }

  /** What is still missing once the network works and no changes are made; empty in the end. */
  unfinished(): string[] {
    return this.#ways.flatMap(way => unfinished(way, this.#exportHistory.current(pageOf(way))).map(what => `${nameOf(way)}: ${what}`))
  }

  #noteExports(cluster: Cluster): void {
    const { stored } = cluster
    if (!stored) return
    for (const way of this.#ways) {
      if (way.exporter !== cluster) continue
      this.#exportHistory.record(pageOf(way), exportedView(stored, cluster.name, way.peer), this.#timeline.monotonicMs())
    }
  }

  #checkImported(cluster: Cluster, { tables }: Process, source: string, service: string): void {
    const way = this.#ways.find(each => each.importer === cluster && each.source === source)
    if (!way) {
      this.#violate(`${cluster.name} imports ${service} from ${source}, which is no peer of it`)
      return
    }
    const text = importedText(tables, source, service)
    const everMs = this.#exportHistory.lastTrueMs(pageOf(way), service, text, this.#timeline.monotonicMs())
    if (text !== '' && everMs === undefined) this.#violate(`${nameOf(way)}: ${service} was never exported so: ${text}`)
  }

  #checkActive(way: Way, process: Process): void {
    const streams = [...this.#network.streams].filter(stream => stream.isUpFor(process, way.exporter.name))
    if (streams.length === 0) {
      this.#violate(`${nameOf(way)}: ACTIVE without a stream`)
      return
    }
    const nowMs = this.#timeline.monotonicMs()
    if (nowMs - Math.max(...streams.map(stream => stream.openedMs)) < resyncMs) return
    this.#checkTrue(way, process, 'ACTIVE', staleMs)
  }

  /** Everything held was exported within the last `maxAgeMs`. */
  #checkTrue(way: Way, { tables }: Process, claim: string, maxAgeMs: number): void {
    const nowMs = this.#timeline.monotonicMs()
    const view = importedView(tables, way.source)
    for (const service of new Set([...view.keys(), ...this.#exportHistory.current(pageOf(way)).keys()])) {
      const trueMs = this.#exportHistory.lastTrueMs(pageOf(way), service, view.get(service) ?? '', nowMs)
      const ageMs = nowMs - (trueMs ?? -Infinity)
      if (ageMs > maxAgeMs) this.#violate(`${nameOf(way)}: ${claim}, and ${service} was last so ${Math.round(ageMs / 1000)} s ago`)
    }
  }
}

function unfinished({ exporter, importer, peer, source }: Way, exported: ReadonlyMap<string, string>): string[] {
  if (!exporter.process || !importer.process) return ['one of the two is down']
  const missing: string[] = []
  for (const { tables } of importer.processes) {
    const view = importedView(tables, source)
    for (const service of new Set([...view.keys(), ...exported.keys()])) {
      const [theirs, ours] = [exported.get(service), view.get(service)]
      if (theirs !== ours) missing.push(`${service} is exported as ${theirs ?? 'nothing'} and imported as ${ours ?? 'nothing'}`)
    }
  }
  const { tables } = importer.process
  const peering = importer.peering(source)
  const state = peering?.state ?? 'absent'
  if (state !== 'ACTIVE') missing.push(`the importer's peering is ${state}`)
  const listed = peering?.streamStatus.importedServices ?? []
  const names = exportedNames(exporter.process.tables, peer)
  if (listed.join() !== names.join()) missing.push(`${names.join() || 'nothing'} is exported and ${listed.join() || 'nothing'} is listed`)
  const roots = tables.trustBundle(source).value?.rootPems ?? []
  if (roots.join() !== exporter.process.roots().join()) missing.push(`${roots.length} roots are not those of the exporter`)
  const addressed = tables.importedNames(source).value.toSorted()
  if (addressed.join() !== names.join()) missing.push(`${addressed.join() || 'nothing'} has a virtual address`)
  const mixed = [...tables.services().value.keys()].filter(name => tables.instances(name).value.some(each => each.service.peerName !== ''))
  if (mixed.length > 0) missing.push(`${mixed.join()} of its own has imported instances`)
  return missing
}

function pageOf({ exporter, peer }: Way): string {
  return `${exporter.name} ${peer}`
}

function nameOf({ exporter, importer }: Way): string {
  return `${exporter.name} -> ${importer.name}`
}
