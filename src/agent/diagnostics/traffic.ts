/**
 * Builds the traffic summary of one partition on the leader. Concurrent readers share one round of requests to the other servers, and
 * readers with equal permissions share one result. While nobody reads the summary, no timer runs and no report is stored.
 */
import { LRUCache } from 'lru-cache'
import type { Clock } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import { compareText } from '../../lib/collections/order.ts'
import { encode } from '../../lib/shape.ts'
import type { Authorizer } from '../../mesh/acl/authorizer.ts'
import { defaultPartition, otherPartition } from '../../mesh/names/partition-name.ts'
import type { PeerClock, Peering } from '../../mesh/peering/peering.ts'
import { nameKey } from '../../mesh/names/service-name.ts'
import { TrafficSummary, type Problem, type ServiceTraffic } from '../../mesh/records/traffic-summary.ts'
import { serverApi, type ConcernedProxies, type ProxyStreams } from '../../wire/server-link.ts'
import { HeardProxies, trafficWindowMs } from '../../wire/traffic-report.ts'
import type { BackupStatus } from '../backup/backup-status.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import type { Servers } from '../servers/servers.ts'
import { backupProblems } from './backup-problems.ts'
import { clockProblems, peerClockProblems } from './clock-problems.ts'
import { Confirmations, isConcerned } from '../traffic/confirmations.ts'
import { guestProblems } from './guest-problems.ts'
import { leftSidecarProblems, type LeftNode } from './left-sidecars.ts'
import { memberProblems } from './member-problems.ts'
import { NodeClocks } from '../traffic/node-clocks.ts'
import { expiresSoon, problemsOf, type ClusterFacts, type Found } from './problems.ts'
import { ProxyReports } from '../traffic/proxy-reports.ts'
import { RefusedProxies } from '../traffic/refused-proxies.ts'
import { exportsSidecars } from '../traffic/registered-proxies.ts'
import { replacedProblem, serverProblems, serverProblemsForTeams, type ServerFacts, type ServersHealth } from './server-problems.ts'
import { trafficRows, type TrafficRows, type TrafficScene } from '../traffic/traffic-rows.ts'
import { Taps } from '../traffic/taps.ts'
import type { WriteFailures } from '../traffic/write-failures.ts'
import type { CaCondition } from '../ca/condition.ts'
import { caProblems, sharedAnchorProblems } from './ca-problems.ts'
import { dormantProblems } from './dormant-entries.ts'
import { unenforcedProblems } from './unenforced-problems.ts'
import { capabilityProblems } from './capability-problems.ts'
import { runtimeProblems } from './runtime-problems.ts'
import { orphanedAccess } from './orphaned-access.ts'

export interface TrafficOptions {
  tables: Tables
  servers: Servers
  others: { ask<T>(path: string, answer: { parse(value: unknown): T }, body?: object): Promise<Map<string, T>> } | undefined
  peerings: { list(): { value: Peering[] }; silentMs(id: string): number | undefined; clocks(): PeerClock[] }
  writes: Pick<WriteFailures, 'message'>
  /** Returns the servers' health. This may take a second, and fails if no etcd member responds. Only the partition `default` calls it. */
  health: () => Promise<ServersHealth>
  left: () => Promise<LeftNode[]>
  ca: { readonly condition: CaCondition; namesServer?(name: string): boolean }
  observations?: { platform: { problems(): Promise<Found[]> } | undefined }
  logins?: { keyFailures: ReadonlySet<{ provider: string }> }
  /** The status of backups; set only in the partition `default`. */
  backup?: { status(): Promise<BackupStatus> }
  datacenter: string
  clock: Clock
}

export interface Selection {
  /** The names of the selected services; empty for all. */
  names: readonly string[]
  /** Selects the problems of one peer. */
  peer?: string
  /** The maximum number of rows in each list. */
  limit: number
}

type View = TrafficRows & { problems: Problem[] }

interface Round {
  scene: TrafficScene
  servers: ServerFacts
  left: LeftNode[]
  peerClocks: PeerClock[]
  backup: BackupStatus | undefined
  ca: CaCondition
  namesServer: (name: string) => boolean
  ofPlatform: Found[]
  /** Cached rows and problems, keyed by the authorizer's id. */
  views: LRUCache<string, View>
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
  readonly #options: TrafficOptions
  /** The partition's name, or undefined for `default`. */
  readonly #partition: string | undefined
  #round: Promise<Round> | undefined
  #health: { value: ServerFacts['health']; atMs: number } | undefined

  constructor(options: TrafficOptions) {
    this.#options = options
    this.#partition = otherPartition(options.tables.partitionName, defaultPartition)
    this.clocks = new NodeClocks(options.clock)
    this.taps = new Taps(options)
    this.confirmations = new Confirmations(options.tables)
    this.reports = new ProxyReports(options.clock)
    this.refusals = new RefusedProxies(options.clock)
  }

  /** How far the slowest clock is behind this server's, among the peers and the nodes that report to this server. */
  get clockLagMs(): number {
    const { peerings, clock } = this.#options
    const lags = [...peerings.clocks().map(({ skewMs = 0 }) => -skewMs), ...this.clocks.list().map(([, nowMs]) => clock.nowMs() - nowMs)]
    return lags.reduce((most, each) => Math.max(most, each), 0)
  }

  /** Returns this server's contribution to a summary, and asks its proxies to keep reporting. */
  heard(): HeardProxies {
    const { servers, clock, writes } = this.#options
    return {
      ...this.reports.read(),
      refused: this.refusals.list(),
      ...(this.refusals.isReplaced && { isReplaced: true }),
      writeFailure: servers.storeProblem ?? writes.message,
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

  /** A `TrafficSummary` as JSON. */
  async summary(by: Authorizer, selection: Selection): Promise<string> {
    const round = await (this.#round ??= this.#gather())
    const { scene, texts } = round
    const key = JSON.stringify([by.id, selection])
    const known = texts.get(key)
    if (known !== undefined) return known
    const summary: TrafficSummary = {
      datacenter: this.#options.datacenter,
      partition: this.#partition,
      time: new Date(scene.nowMs).toISOString(),
      windowSeconds: trafficWindowMs / 1000,
      complete: scene.heard.every(each => each.complete),
      ...select(cachedView(round, by), selection),
    }
    const text = JSON.stringify(encode(TrafficSummary, summary))
    texts.set(key, text)
    return text
  }

  /** All rows, in the order of the summary. */
  async whole(by: Authorizer): Promise<Pick<TrafficSummary, 'services' | 'peers' | 'problems'>> {
    const { services, peers, problems } = cachedView(await (this.#round ??= this.#gather()), by)
    return { services: services.map(({ traffic }) => traffic), peers, problems }
  }

  /** The proxies' reports and the other inputs of the summary, unfiltered. */
  async scene(): Promise<TrafficScene> {
    return (await (this.#round ??= this.#gather())).scene
  }

  async #gather(): Promise<Round> {
    const { tables, servers, others, peerings, clock } = this.#options
    try {
      const [answers, left, health, backup, ofPlatform = []] = await Promise.all([
        others?.ask(serverApi.traffic, HeardProxies),
        this.left().catch(() => []),
        this.#partition === undefined ? this.#serversHealth() : undefined,
        // Ignore a store error here, because a failing store is reported as a separate problem.
        this.#options.backup?.status().catch(() => undefined),
        this.#options.observations?.platform?.problems().catch(() => undefined),
      ])
      const told = answers ?? new Map<string, HeardProxies>()
      told.set(servers.own.id, this.heard())
      const living = servers.list().value
      const silent = living.filter(({ id }) => !told.has(id)).map(({ node }) => node)
      const writeFailures = living.flatMap(({ id, node }) => {
        const message = told.get(id)?.writeFailure
        return message === undefined ? [] : [{ node, message }]
      })
      return {
        scene: {
          tables,
          datacenter: this.#options.datacenter,
          peerings: peerings.list().value,
          silentMs: id => peerings.silentMs(id),
          heard: [...told.values()],
          silentServers: silent,
          nowMs: clock.nowMs(),
        },
        servers: { ownNode: servers.own.node, health, silent, writeFailures },
        left,
        peerClocks: peerings.clocks(),
        backup,
        ofPlatform,
        ca: this.#options.ca.condition,
        namesServer: name => this.#options.ca.namesServer?.(name) === true,
        views: new LRUCache({ max: 8 }),
        texts: new LRUCache({ maxSize: 8 * 1024 * 1024, sizeCalculation: (text, key) => text.length + key.length }),
      }
    } finally {
      const { leastMs, msPerService, mostMs } = roundTime
      clock.after(Math.min(mostMs, leastMs + tables.services().value.size * msPerService), () => (this.#round = undefined))
    }
  }

  async #serversHealth(): Promise<ServerFacts['health']> {
    const { health, clock } = this.#options
    if (this.#health === undefined || clock.monotonicMs() - this.#health.atMs >= healthMs)
      this.#health = { value: await health().catch(messageOf), atMs: clock.monotonicMs() }
    return this.#health.value
  }
}

function cachedView(round: Round, by: Authorizer): View {
  if (!round.views.has(by.id)) round.views.set(by.id, viewOf(round, by))
  return round.views.get(by.id)!
}

function viewOf({ scene, servers, left, peerClocks, backup, ca, namesServer, ofPlatform }: Round, by: Authorizer): View {
  const rows = trafficRows(scene, by)
  const ofServers = scene.tables.partitionName === defaultPartition ? serverProblems(servers, by) : serverProblemsForTeams(servers)
  const ofBackups = backup && by.allows('operator', 'read') ? backupProblems(backup, scene.nowMs) : []
  const isOperator = scene.tables.partitionName === defaultPartition && by.allows('operator', 'read')
  const problems = problemsOf(rows, clusterFacts(scene, by), [
    ...ofServers,
    ...(scene.heard.some(each => each.isReplaced) ? [replacedProblem] : []),
    ...clockProblems(scene, by),
    ...peerClockProblems(peerClocks, by),
    ...dormantProblems(scene.tables, by),
    ...memberProblems(scene.tables, by),
    ...ofBackups,
    ...runtimeProblems(rows, scene, by),
    ...orphanedAccess(scene.tables, by),
    ...caProblems(isOperator ? ca : { ...ca, sourceProblem: undefined, awaited: [] }, scene.nowMs),
    ...(by.allows('peering', 'read') ? sharedAnchorProblems(scene.tables) : []),
    ...guestProblems(scene, by, namesServer),
    ...leftSidecarProblems(left, by),
    ...capabilityProblems(scene, by),
    ...unenforcedProblems(scene.tables, by),
    ...ofPlatform.filter(({ service }) =>
      service ? by.allows('service', 'read', service) && by.allows('intention', 'read', service) : by.allows('mesh', 'read'),
    ),
  ])
  const troubled = new Set(problems.map(({ service }) => service))
  rows.services.sort(
    ({ traffic: a }, { traffic: b }) =>
      Number(troubled.has(b.service)) - Number(troubled.has(a.service)) || loadOf(b) - loadOf(a) || compareText(a.service, b.service),
  )
  return { ...rows, problems }
}

function loadOf({ requests, connections, upstreams }: ServiceTraffic): number {
  return upstreams.reduce((sum, each) => sum + (each.requests || each.connections), requests || connections)
}

function clusterFacts({ tables, peerings }: TrafficScene, by: Authorizer): ClusterFacts {
  return {
    lacksGateway:
      by.allows('peering', 'read') && tables.gateways().value.length === 0 && peerings.some(each => exportsSidecars(each, tables)),
  }
}

function select(
  view: View,
  { names, peer, limit }: Selection,
): Pick<TrafficSummary, 'problems' | 'services' | 'proxies' | 'peers' | 'omitted'> {
  const keys = new Set(names.map(nameKey))
  const isSelected = (service: string) => keys.size === 0 || keys.has(nameKey(service))
  const services = view.services.filter(({ traffic }) => isSelected(traffic.service))
  const problems = view.problems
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
