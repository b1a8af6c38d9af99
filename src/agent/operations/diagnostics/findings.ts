/** Applies all rules to the facts of one moment, as far as one reader may see them. */
import { compareText } from '../../../lib/collections/order.ts'
import { mapInSlices } from '../../../lib/time/slices.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import type { ServiceName, WhyReport } from '../../../mesh/explain/why-report.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { PeeringHealth } from '../../../mesh/peering/peering-health.ts'
import { type PeerClock, type Peering, hasEnded } from '../../../mesh/peering/peering.ts'
import type { Problem, ServiceTraffic } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { AppliedEntry } from '../../../mesh/apply/applied-files.ts'
import type { NamesFault } from '../../../wire/dns/host-names.ts'
import type { ProxyStream } from '../../../wire/cluster/server-link.ts'
import type { BackupStatus } from '../../state/backup/backup-status.ts'
import type { CaCondition } from '../../identity/ca/condition.ts'
import type { OpenRestriction } from '../../state/catalog/open-restrictions.ts'
import { exportsSidecars } from '../../mesh/traffic/registered-proxies.ts'
import { type TrafficRows, type TrafficScene, trafficRows } from '../../mesh/traffic/traffic-rows.ts'
import { backupProblems, missingBackup } from './backup-problems.ts'
import { caProblems, sharedAnchorProblems } from './ca-problems.ts'
import { CallEvidence } from './call-evidence.ts'
import { capabilityProblems } from './capability-problems.ts'
import { dialsOurGateway, withoutConsequences } from './causes.ts'
import { type EarlyTokens, clockProblems, earlyTokenProblems, peerClockProblems } from './clock-problems.ts'
import { dormantProblems } from './dormant-entries.ts'
import { drainProblems, mentionDrains } from './drain-problems.ts'
import { fileProblems } from './file-problems.ts'
import { guestProblems } from './guest-problems.ts'
import { downImports, importProblems } from './import-problems.ts'
import { type LeftNode, leftSidecarProblems } from './left-sidecars.ts'
import { limitProblems } from './limit-problems.ts'
import { longChainProblems } from './long-chains.ts'
import { memberProblems } from './member-problems.ts'
import { namesProblem } from './names-problems.ts'
import { hookProblems } from './notified-problems.ts'
import { orphanedAccess } from './orphaned-access.ts'
import { unknownPeers } from './unknown-peers.ts'
import { peerProblems } from './peer-problems.ts'
import { type Found, type ClusterFacts, inOrder, problemsOf } from './problems.ts'
import { rollbackProblems } from './rollback-problems.ts'
import { runtimeProblems } from './runtime-problems.ts'
import { type ServerFacts, replacedProblems, serverProblems, serverProblemsForTeams, unprotectedProblem } from './server-problems.ts'
import { shareProblems } from './share-problems.ts'
import { takeoverProblems } from './takeover-problems.ts'
import { openRestrictionProblems, unenforcedProblems } from './unenforced-problems.ts'

export interface Facts {
  scene: TrafficScene
  servers: ServerFacts
  left: LeftNode[]
  peerClocks: PeerClock[]
  peerHealth: ReadonlyMap<string, PeeringHealth>
  backup: BackupStatus | undefined
  ca: CaCondition
  namesServer: (name: string) => boolean
  ofPlatform: Found[]
  earlyTokens: EarlyTokens
  appliedFiles: AppliedEntry[]
  openRestrictions: OpenRestriction[]
  brokenNames: readonly { node: string; faults: NamesFault[] }[]
  /** True if a running server has a webhook. */
  hasPoster: boolean
  /** True if `isthmus up` runs this server, whose operator gets advice in the terms of that command. */
  isUp: boolean
  /** True if the data is lost when the server stops. */
  isTemporary: boolean
  /** True if ACLs do not deny by default, and the operator has not chosen that. */
  isUnprotected: boolean
  /** The policy for local callers that no intention matches. */
  defaultAction: 'allow' | 'deny'
  /** The streams of the proxies that apply shares across routes. */
  streams: readonly ProxyStream[]
  explain: (source: ServiceName, service: string) => WhyReport
}

/** `problems` is the live list of `top`. `causes` is the list of `status`, `check`, the UI and the alerts. `all` has both. */
export type View = TrafficRows & {
  problems: Problem[]
  causes: () => Promise<Problem[]>
  all: () => Promise<Problem[]>
  evidence: CallEvidence
}

export async function viewOf(facts: Facts, by: Authorizer): Promise<View> {
  const { scene, servers, left, peerClocks, backup, ca, namesServer, ofPlatform } = facts
  const seesPartners = by.allows('mesh', 'read') && by.allows('peering', 'read')
  const rows = trafficRows(scene, by)
  const ofServers = scene.tables.partitionName === defaultPartition ? serverProblems(servers, by) : serverProblemsForTeams(servers)
  const ofBackups = backup && by.allows('operator', 'read') ? backupProblems(backup, scene.nowMs) : []
  const isOperator = scene.tables.partitionName === defaultPartition && by.allows('operator', 'read')
  const evidence = new CallEvidence(rows, scene)
  const ofRules = await applyRules<Found>([
    peerProblems(rows.peers, facts),
    seesPartners ? downImports(scene, by) : [],
    ofServers,
    replacedProblems(scene),
    clockProblems(scene, by),
    peerClockProblems(peerClocks, by),
    drainProblems(scene.tables, by),
    dormantProblems(scene.tables, by),
    memberProblems(scene.tables, by),
    ofBackups,
    isOperator && backup ? rollbackProblems(backup.rollbacks, scene, facts.defaultAction) : [],
    runtimeProblems(rows, scene, by),
    limitProblems(rows, scene, by),
    orphanedAccess(scene.tables, scene.datacenter, by),
    unknownPeers(scene.tables, scene.datacenter, by),
    caProblems(isOperator ? ca : { ...ca, sourceProblem: undefined, awaited: [] }, scene.nowMs),
    by.allows('peering', 'read') ? sharedAnchorProblems(scene.tables) : [],
    guestProblems(scene, by, namesServer),
    leftSidecarProblems(left, by),
    capabilityProblems(scene, by, facts.isTemporary),
    unenforcedProblems(scene.tables, by),
    openRestrictionProblems(facts.openRestrictions, scene.tables, by),
    ofPlatform.filter(({ service }) =>
      service ? by.allows('service', 'read', service) && by.allows('intention', 'read', service) : by.allows('mesh', 'read'),
    ),
  ])
  const problems = problemsOf(rows, clusterFacts(facts, by), ofRules).filter(each => !evidence.isRecovered(each))
  const withDrains = (some: Problem[]) => mentionDrains(some, scene.tables, by)
  const troubled = new Set(problems.map(({ service }) => service))
  rows.services.sort(
    ({ traffic: a }, { traffic: b }) =>
      Number(troubled.has(b.service)) - Number(troubled.has(a.service)) || loadOf(b) - loadOf(a) || compareText(a.service, b.service),
  )
  const standing = async () =>
    applyRules<Found | Problem>([
      evidence.lasting(problems, by),
      seesPartners ? await shareProblems(facts, problems, by) : [],
      seesPartners ? importProblems(scene) : [],
      seesPartners ? await fileProblems(facts.appliedFiles, scene, by) : [],
      seesPartners ? takeoverProblems(rows, scene, by) : [],
      isOperator ? missingBackup(facts) : [],
      isOperator ? hookProblems(scene, facts.hasPoster) : [],
      isOperator && facts.isUnprotected ? [unprotectedProblem] : [],
      await longChainProblems(scene, by),
      earlyTokenProblems(facts.earlyTokens, by),
      facts.brokenNames.flatMap(({ node, faults }) =>
        seesPartners && by.allows('node', 'read', node) ? faults.map(each => namesProblem(node, each)) : [],
      ),
    ])
  let [found, causes]: (Promise<Problem[]> | undefined)[] = []
  const all = () => (found ??= standing().then(more => withDrains(inOrder([...problems, ...more]))))
  return {
    ...rows,
    problems: withDrains(problems),
    all,
    evidence,
    causes: () => (causes ??= all().then(each => withoutConsequences(each, scene))),
  }
}

/** The agent does other work between two rules, but not within one, so that each rule reads one state of the tables. */
async function applyRules<T>(rules: readonly Iterable<T>[]): Promise<T[]> {
  return (await mapInSlices(rules, rule => [...rule])).flat()
}

function loadOf({ requests, connections, upstreams }: ServiceTraffic): number {
  return upstreams.reduce((sum, each) => sum + (each.requests || each.connections), requests || connections)
}

function clusterFacts({ scene: { tables, peerings }, isUp }: Facts, by: Authorizer): ClusterFacts {
  const needsGateway = (each: Peering) =>
    exportsSidecars(each, tables) || (!each.isGuest && !hasEnded(each) && (each.ways !== undefined || dialsOurGateway(each, tables)))
  return {
    lacksGateway: by.allows('peering', 'read') && tables.gateways().value.length === 0 && (isUp || peerings.some(needsGateway)),
    isUp,
    isNodeOfUp: node => isHostOfUp(tables.node(node).value?.meta),
  }
}
