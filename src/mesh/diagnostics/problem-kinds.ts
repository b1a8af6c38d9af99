/** Declares each kind of problem that `status`, `check`, `top` and the UI report. docs/monitoring.md describes their conditions. */
import type { Problem } from './traffic-summary.ts'

/** A section of the output of `check`. */
export type Section = 'agent' | 'certificates' | 'clocks' | 'backups' | 'peer' | 'guests' | 'shares' | 'pods' | 'traffic'

interface Row {
  section: Section
  /** The codes of `why` that this problem can cause. */
  explains?: readonly string[]
  /** True if `check` omits the problem once a probe has found its cause. */
  isSymptom?: boolean
  /**
   * Set if only running proxies reveal the problem, so that the steps of `why` miss it. It affects the calls to its `service`, those to and
   * from its `proxy`, those between its `pair` of services, or those with its `peer` (with all peers if it names none).
   */
  affects?: 'service' | 'proxy' | 'pair' | 'peer'
  /**
   * Set if the problem is seen only in `calls`, or only in the `reports` of proxies. Without those, it disappears although it may last, so
   * only a successful call or a report proves its end.
   */
  seenIn?: 'calls' | 'reports'
}

const rows = {
  'server-replaced': { section: 'agent' },
  'store-failing': { section: 'agent' },
  'store-rolled-back': { section: 'agent' },
  'security-unchosen': { section: 'agent' },
  'restore-partial': { section: 'backups' },
  'token-refused': { section: 'traffic', explains: ['no-healthy-endpoint'] },
  'not-enforced': { section: 'traffic' },
  'restriction-open': { section: 'shares' },
  'cache-stale': { section: 'agent' },
  'names-broken': { section: 'agent' },
  'clock-skew': { section: 'clocks' },
  'expired-early': { section: 'clocks' },
  'peer-copied': { section: 'peer' },
  'peer-held': { section: 'peer', explains: ['peering-held'] },
  'peer-misnamed': { section: 'peer' },
  'certificate-expired': { section: 'certificates', explains: ['certificate-expired'] },
  'gateway-down': { section: 'peer', explains: ['no-gateway'] },
  'gateway-silent': { section: 'traffic', affects: 'peer' },
  'sessions-missing': { section: 'peer', affects: 'peer', seenIn: 'reports' },
  'guest-unserved': { section: 'guests', explains: ['guest-refused', 'gateway-route-missing'] },
  'guest-certificate': { section: 'guests', explains: ['gateway-route-missing'], seenIn: 'reports' },
  'guest-failing': { section: 'guests', affects: 'peer', seenIn: 'calls' },
  'peer-ended': { section: 'peer' },
  'peer-silent': { section: 'peer' },
  'trust-refused': { section: 'peer', affects: 'peer' },
  'agent-lost': { section: 'agent', explains: ['no-healthy-endpoint'] },
  'proxy-down': { section: 'traffic', explains: ['no-healthy-endpoint'] },
  'proxy-silent': { section: 'traffic', affects: 'proxy' },
  'keys-unavailable': { section: 'traffic', affects: 'service', seenIn: 'reports' },
  'app-down': { section: 'traffic', explains: ['no-healthy-endpoint'] },
  'share-down': { section: 'shares' },
  'import-down': { section: 'peer' },
  'plaintext-refused': { section: 'pods' },
  'port-closed': { section: 'pods' },
  'upstream-closed': { section: 'traffic', affects: 'pair' },
  'intention-missing': { section: 'traffic', seenIn: 'calls' },
  'limit-reached': { section: 'traffic', seenIn: 'reports' },
  'app-slow': { section: 'traffic', affects: 'service', seenIn: 'calls' },
  'app-failing': { section: 'traffic', affects: 'service', seenIn: 'calls' },
  'host-rejected': { section: 'traffic', affects: 'service', seenIn: 'calls' },
  'upstream-failing': { section: 'traffic', affects: 'pair', isSymptom: true, seenIn: 'calls' },
  'upstream-slow': { section: 'traffic', isSymptom: true, seenIn: 'calls' },
  'upstream-refusing': { section: 'traffic', seenIn: 'calls' },
  'calls-denied': { section: 'traffic', seenIn: 'calls' },
  drained: { section: 'traffic' },
  'target-left': { section: 'traffic', affects: 'pair', seenIn: 'calls' },
  'instance-ejected': { section: 'traffic', affects: 'pair', seenIn: 'calls' },
  'upstream-failover': { section: 'traffic', seenIn: 'calls' },
  'connections-remain': { section: 'traffic', seenIn: 'reports' },
  'certificate-expiring': { section: 'certificates' },
  'certificate-source': { section: 'certificates' },
  'certificate-staged': { section: 'certificates' },
  'certificate-shared': { section: 'certificates' },
  'proxy-detached': { section: 'traffic' },
  'metrics-unserved': { section: 'traffic', seenIn: 'reports' },
  'notify-failing': { section: 'agent' },
  'memory-small': { section: 'agent' },
  'server-down': { section: 'agent' },
  'store-member-down': { section: 'agent' },
  'server-silent': { section: 'agent' },
  'backup-partial': { section: 'backups' },
  'backup-missing': { section: 'backups' },
  'address-unreached': { section: 'traffic', seenIn: 'reports' },
  'app-on-one-host': { section: 'shares' },
  'peer-pending': { section: 'peer' },
  'update-lost': { section: 'peer' },
  'file-failed': { section: 'shares' },
  'file-skipped': { section: 'shares' },
  'file-waiting': { section: 'shares' },
  'file-differs': { section: 'shares' },
  'share-ended': { section: 'shares' },
  'share-expiring': { section: 'shares' },
  'share-mismatch': { section: 'shares' },
  'import-unshared': { section: 'peer' },
  'import-expiring': { section: 'peer' },
  'entry-dormant': { section: 'traffic' },
  'failover-omitted': { section: 'traffic' },
  'peer-unknown': { section: 'traffic' },
  'access-orphaned': { section: 'shares' },
  'member-mismatch': { section: 'shares' },
  'drain-lost': { section: 'pods' },
  'name-shared': { section: 'pods' },
  'plaintext-allowed': { section: 'pods' },
  'guest-refused': { section: 'guests' },
} satisfies Record<string, Row>

export type ProblemKind = keyof typeof rows

/** The kinds in the order in which problems are listed: causes before their symptoms. */
export const problemKinds = Object.keys(rows) as ProblemKind[]

/** Each of these may fail all calls with its peer, and so explains the later ones. */
export const peerOutages: readonly string[] = [
  'peer-ended',
  'peer-silent',
  'trust-refused',
  'gateway-down',
  'sessions-missing',
] satisfies ProblemKind[]

/** A kind that a later release has added belongs to the last section. */
export function kindOf({ kind }: { kind: string }): Row {
  return Object.hasOwn(rows, kind) ? rows[kind as ProblemKind] : { section: 'traffic' }
}

export function explains(problem: { kind: string }, code = ''): boolean {
  return kindOf(problem).explains?.includes(code) === true
}

/** Selects the problems that running proxies report for a call, whose ends are named as for `why`. */
export function problemsOfCall(problems: readonly Problem[], { source, destination }: Pick<Problem, 'source' | 'destination'>): Problem[] {
  const peer = source.split('@')[1] ?? destination.split('@')[1]
  return problems.filter(each => {
    const { affects } = kindOf(each)
    if (affects === 'pair') return each.source === source && each.destination === destination
    if (affects === 'peer') return peer !== undefined && [peer, ''].includes(each.peer)
    return affects !== undefined && (each.service === destination || (affects === 'proxy' && each.service === source))
  })
}
