/**
 * Builds the traffic summary of one partition on the leader. Concurrent readers share one round of requests to the other servers, and
 * readers with equal permissions share one result. While nobody reads the summary, no timer runs and no report is stored.
 */
import { LRUCache } from 'lru-cache'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { hasNoSpace } from '../../../lib/host/full-disk.ts'
import { encode } from '../../../lib/shape.ts'
import { type Authorizer, managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import type { ServiceName, WhyReport } from '../../../mesh/explain/why-report.ts'
import { defaultPartition, otherPartition } from '../../../mesh/names/partition-name.ts'
import type { PeerClock, Peering } from '../../../mesh/peering/peering.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { TrafficSummary, type Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { HookFailure, ProblemReading, Subject } from '../../../wire/cluster/notified-problems.ts'
import { serverApi, type ConcernedProxies, type ProxyStreams } from '../../../wire/cluster/server-link.ts'
import { HeardProxies, trafficWindowMs } from '../../../wire/proxies/traffic-report.ts'
import type { BackupStatus } from '../../state/backup/backup-status.ts'
import { chainNames } from '../../state/catalog/entries/chains.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import type { AppliedFiles } from '../../state/catalog/applied-files.ts'
import type { OpenRestrictions } from '../../state/catalog/open-restrictions.ts'
import { proxiesOfRoutes } from '../../mesh/sharing/sharing-view.ts'
import { proxyStreams } from '../../mesh/traffic/confirm-change.ts'
import { Confirmations, isConcerned } from '../../mesh/traffic/confirmations.ts'
import { ProxyQueries } from '../../mesh/traffic/proxy-queries.ts'
import type { EarlyTokens } from './clock-problems.ts'
import { type Facts, type View, viewOf } from './findings.ts'
import { type LeftNode } from './left-sidecars.ts'
import { ofLeader } from './notified-problems.ts'
import { NodeClocks } from '../../mesh/traffic/node-clocks.ts'
import { expiresSoon, type Found } from './problems.ts'
import { ProxyReports } from '../../mesh/traffic/proxy-reports.ts'
import { RefusedProxies } from '../../mesh/traffic/refused-proxies.ts'
import { type ServerFacts, type ServersHealth } from './server-problems.ts'
import { type TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import { Taps } from '../../mesh/traffic/taps.ts'
import type { WriteFailures } from '../../mesh/traffic/write-failures.ts'
import type { CaCondition } from '../../identity/ca/condition.ts'

export interface TrafficOptions {
  tables: Tables
  servers: Servers
  others: { ask<T>(path: string, answer: { parse(value: unknown): T }, body?: object): Promise<Map<string, T>> } | undefined
  peerings: {
    onReplaced: (seen: number) => void
    list(): { value: Peering[] }
    silentMs(id: string): number | undefined
    clocks(): PeerClock[]
    health(peerings: readonly Peering[], mayProbe: boolean): Promise<Facts['peerHealth']>
  }
  earlyTokens: () => Promise<EarlyTokens>
  appliedFiles: AppliedFiles
  openRestrictions: Pick<OpenRestrictions, 'list'>
  explain: Facts['explain']
  isUp: boolean
  isTemporary: boolean
  defaultAction: () => Facts['defaultAction']
  /** Only the partition `default` has it. */
  isUnprotected?: () => boolean
  writes: Pick<WriteFailures, 'message'>
  /** Returns the servers' health. This may take a second, and fails if no etcd member responds. Only the partition `default` calls it. */
  health: () => Promise<ServersHealth>
  left: () => Promise<LeftNode[]>
  ca: { readonly condition: CaCondition; namesServer?(name: string): boolean }
  observations?: { platform: { problems(): Promise<Found[]> } | undefined; brokenNames(): Promise<Facts['brokenNames']> }
  logins?: { keyFailures: ReadonlySet<{ provider: string }> }
  /** The status of backups; set only in the partition `default`. */
  backup?: { status(): Promise<BackupStatus> }
  /** The failing webhooks of this server; set only in the partition `default`. */
  hookFailures?: () => HookFailure[]
  /** The data directory of a server on etcd, where no write to the store reveals a full disk. */
  dataDir?: string | undefined
  datacenter: string
  clock: Clock
}

export interface Selection {
  /** The names of the selected services; empty for all. */
  names: readonly string[]
  /** Selects the problems of one peer. */
  peer?: string
  /** Lists the `causes` of the view instead of its `problems`. */
  isCauses?: boolean
  /** The maximum number of rows in each list. */
  limit: number
}

interface Round extends Facts {
  /** Cached rows and problems, keyed by the authorizer's id. */
  views: LRUCache<string, Promise<View>>
  /** Cached JSON responses, keyed by the authorizer's id and the selection. */
  texts: LRUCache<string, string>
}

/** How long the data of one round is cached. The time grows with the catalog, because more services take longer to summarize. */
const roundTime = { leastMs: 500, msPerService: 0.5, mostMs: 5000 } as const

/** The minimum interval between health requests to the members of the store. */
const healthMs = 3000

export class Traffic {
  readonly reports: ProxyReports
  readonly refusals: RefusedProxies
  readonly taps: Taps
  readonly clocks: NodeClocks
  readonly confirmations: Confirmations
  readonly queries = new ProxyQueries()
  readonly #options: TrafficOptions
  /** The partition's name, or undefined for `default`. */
  readonly #partition: string | undefined
  #round: Promise<Round> | undefined
  #roundRevision = 0
  /** The results of `why`, which stay valid until the tables change. */
  #explained = { revision: -1, reports: new Map<string, WhyReport>() }
  #health: { value: ServerFacts['health']; atMs: number } | undefined

  constructor(options: TrafficOptions) {
    this.#options = options
    this.#partition = otherPartition(options.tables.partitionName, defaultPartition)
    this.clocks = new NodeClocks(options.clock)
    this.taps = new Taps(options)
    this.confirmations = new Confirmations(options.tables)
    this.reports = new ProxyReports(options.clock)
    this.refusals = new RefusedProxies(options.clock)
    options.peerings.onReplaced = seen => this.refusals.noteReplaced(seen)
  }

  /** How far the slowest clock is behind this server's, among the peers and the nodes that report to this server. */
  get clockLagMs(): number {
    const { peerings, clock } = this.#options
    const lags = [...peerings.clocks().map(({ skewMs = 0 }) => -skewMs), ...this.clocks.list().map(([, nowMs]) => clock.nowMs() - nowMs)]
    return lags.reduce((most, each) => Math.max(most, each), 0)
  }

  /** Returns this server's contribution to a summary, and asks its proxies to keep reporting. */
  heard(reports = this.reports.read()): HeardProxies {
    const { servers, clock, writes, dataDir, hookFailures } = this.#options
    return {
      ...reports,
      refused: this.refusals.list(),
      laterGeneration: this.refusals.laterGeneration,
      writeFailure: servers.storeProblem ?? writes.message,
      fullDisk: dataDir !== undefined && hasNoSpace(dataDir) ? dataDir : undefined,
      hookFailures: hookFailures?.(),
      failingAuthMethods: Array.from(this.#options.logins?.keyFailures ?? [], each => each.provider),
      nodeClocks: this.clocks.list(),
      ...(this.#partition === undefined && { clock: { node: servers.own.node, nowMs: clock.nowMs() } }),
    }
  }

  /** Returns the confirmation state of this server's proxies that a change affects, and asks them to confirm the change. */
  streams(concerned: ConcernedProxies): ProxyStreams {
    return { streams: this.confirmations.poll(concerned), refused: this.refusals.list().filter(isConcerned(concerned)) }
  }

  /** The nodes that are no longer in the catalog, and whose proxies may still run. */
  left(): Promise<LeftNode[]> {
    return this.#options.left()
  }

  /** Makes the next summary show all writes so far, as a command needs that follows a repair. */
  refresh(): void {
    if (this.#roundRevision !== this.#options.tables.revision) this.#round = undefined
  }

  async causes(by: Authorizer): Promise<Problem[]> {
    return (await cachedView(await (this.#round ??= this.#gather()), by)).causes()
  }

  async toNotify(open: readonly Subject[]): Promise<ProblemReading> {
    if (!this.#options.servers.isLeading) throw new MeshError('unavailable', 'this server is not the leader')
    const round = await (this.#round ??= this.#gather())
    const { causes, all, evidence } = await cachedView(round, managementAuthorizer)
    const isComplete = round.scene.heard.every(each => each.complete)
    return ofLeader({ causes: await causes(), all: await all(), evidence, isComplete }, open)
  }

  /** Like `causes`, but asks no proxy, peer or other server, and so omits the problems that only their answers show. */
  async knownCauses(): Promise<Problem[]> {
    return this.#options.servers.isLeading ? (await viewOf(await this.#facts(false), managementAuthorizer)).causes() : []
  }

  /** A `TrafficSummary` as JSON. */
  async summary(by: Authorizer, selection: Selection): Promise<string> {
    const round = await (this.#round ??= this.#gather())
    const { scene, texts } = round
    const key = JSON.stringify([by.id, selection])
    const known = texts.get(key)
    if (known !== undefined) return known
    const isProbing = [...round.peerHealth.values()].some(each => each.fault === 'pending')
    const summary: TrafficSummary = {
      datacenter: this.#options.datacenter,
      partition: this.#partition,
      time: new Date(scene.nowMs).toISOString(),
      windowSeconds: trafficWindowMs / 1000,
      complete: scene.heard.every(each => each.complete) && !(selection.isCauses && isProbing),
      ...(selection.isCauses && { isCauses: true }),
      ...(await select(await cachedView(round, by), selection)),
    }
    const text = JSON.stringify(encode(TrafficSummary, summary))
    texts.set(key, text)
    return text
  }

  /** All rows, in the order of the summary. */
  async whole(by: Authorizer): Promise<Pick<TrafficSummary, 'services' | 'peers' | 'problems'>> {
    const { services, peers, problems } = await cachedView(await (this.#round ??= this.#gather()), by)
    return { services: services.map(({ traffic }) => traffic), peers, problems }
  }

  /** The proxies' reports and the other inputs of the summary, unfiltered. */
  async scene(): Promise<TrafficScene> {
    return (await (this.#round ??= this.#gather())).scene
  }

  async #gather(): Promise<Round> {
    const { tables, clock } = this.#options
    this.#roundRevision = tables.revision
    try {
      return {
        ...(await this.#facts(true)),
        views: new LRUCache({ max: 8 }),
        texts: new LRUCache({ maxSize: 8 * 1024 * 1024, sizeCalculation: (text, key) => text.length + key.length }),
      }
    } finally {
      const { leastMs, msPerService, mostMs } = roundTime
      clock.after(Math.min(mostMs, leastMs + tables.services().value.size * msPerService), () => (this.#round = undefined))
    }
  }

  async #facts(mayAsk: boolean): Promise<Facts> {
    const { tables, servers, peerings, ca, datacenter, isUp, isTemporary, clock } = this.#options
    const others = mayAsk ? this.#options.others : undefined
    const routing = proxiesOfRoutes({ tables, datacenter }, chainNames(tables).value)
    const all = peerings.list().value
    // Store errors are ignored here, because a failing store is reported as a separate problem.
    const [
      answers,
      left,
      health,
      backup,
      ofPlatform = [],
      peerHealth,
      earlyTokens,
      appliedFiles,
      routed,
      openRestrictions,
      brokenNames = [],
    ] = await Promise.all([
      others?.ask(serverApi.traffic, HeardProxies),
      this.left().catch(() => []),
      this.#partition === undefined && mayAsk ? this.#serversHealth() : undefined,
      this.#options.backup?.status().catch(() => undefined),
      this.#options.observations?.platform?.problems().catch(() => undefined),
      peerings.health(all, mayAsk),
      this.#options.earlyTokens().catch(() => ({ acl: [], join: [] })),
      this.#options.appliedFiles.list().catch(() => []),
      routing && proxyStreams({ tables, servers, others, traffic: this }, routing),
      this.#options.openRestrictions.list().catch(() => []),
      this.#options.observations?.brokenNames().catch(() => undefined),
    ])
    const told = answers ?? new Map<string, HeardProxies>()
    told.set(servers.own.id, this.heard(mayAsk ? this.reports.read() : this.reports.streams()))
    const living = servers.list().value
    const silent = living.filter(({ id }) => !told.has(id)).map(({ node }) => node)
    const writeFailures = living.flatMap(({ id, node }) => {
      const message = told.get(id)?.writeFailure
      return message === undefined ? [] : [{ node, message }]
    })
    const fullDisks = living.flatMap(({ id, node }) => {
      const directory = told.get(id)?.fullDisk
      return directory === undefined ? [] : [{ node, directory }]
    })
    return {
      scene: {
        tables,
        datacenter,
        peerings: all,
        silentMs: id => peerings.silentMs(id),
        heard: [...told.values()],
        silentServers: silent,
        nowMs: clock.nowMs(),
      },
      servers: { ownNode: servers.own.node, health, silent: mayAsk ? silent : [], writeFailures, fullDisks },
      left,
      peerClocks: peerings.clocks(),
      peerHealth,
      backup,
      ofPlatform,
      earlyTokens,
      appliedFiles: appliedFiles.filter(each => !each.isRemoved),
      openRestrictions,
      brokenNames,
      hasPoster: living.some(each => each.hooks.includes('notify')),
      isUp,
      isTemporary,
      defaultAction: this.#options.defaultAction(),
      isUnprotected: this.#options.isUnprotected?.() ?? false,
      streams: routed?.streams ?? [],
      ca: ca.condition,
      namesServer: name => ca.namesServer?.(name) === true,
      explain: (source, service) => this.#explain(source, service),
    }
  }

  #explain(source: ServiceName, service: string): WhyReport {
    const { tables, explain } = this.#options
    if (this.#explained.revision !== tables.revision) this.#explained = { revision: tables.revision, reports: new Map() }
    const { reports } = this.#explained
    if (!reports.has(service)) reports.set(service, explain(source, service))
    return reports.get(service)!
  }

  async #serversHealth(): Promise<ServerFacts['health']> {
    const { health, clock } = this.#options
    if (this.#health === undefined || clock.monotonicMs() - this.#health.atMs >= healthMs)
      this.#health = { value: await health().catch(messageOf), atMs: clock.monotonicMs() }
    return this.#health.value
  }
}

function cachedView(round: Round, by: Authorizer): Promise<View> {
  if (!round.views.has(by.id)) round.views.set(by.id, viewOf(round, by))
  return round.views.get(by.id)!
}

async function select(
  view: View,
  { names, peer, limit, isCauses }: Selection,
): Promise<Pick<TrafficSummary, 'problems' | 'services' | 'proxies' | 'peers' | 'omitted'>> {
  const keys = new Set(names.map(nameKey))
  const isSelected = (service: string) => keys.size === 0 || keys.has(nameKey(service))
  const services = view.services.filter(({ traffic }) => isSelected(traffic.service))
  const problems = (isCauses ? await view.causes() : view.problems)
    .filter(each => !peer || each.peer === peer)
    .filter(each => each.service === '' || [each.service, each.source, each.destination].some(isSelected))
  const proxies = services
    .flatMap(each => each.proxies)
    .filter(each => keys.size > 0 || each.kind === 'mesh-gateway' || each.state !== 'up' || each.isSilent || expiresSoon(each))
  const beyond = (all: unknown[]) => Math.max(0, all.length - limit)
  return {
    problems: problems.slice(0, limit),
    services: services.slice(0, limit).map(({ traffic }) => traffic),
    proxies: proxies.slice(0, limit),
    peers: view.peers,
    omitted: { problems: beyond(problems), services: beyond(services), proxies: beyond(proxies) },
  }
}
