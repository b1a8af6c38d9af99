/** Declares each kind of problem that `top`, `check` and the UI report. docs/monitoring.md describes their conditions. */

/** A section of the output of `check`. */
export type Section = 'agent' | 'certificates' | 'clocks' | 'backups' | 'peer' | 'guests' | 'shares' | 'pods' | 'traffic'

interface Row {
  section: Section
  /** The codes of `why` that this problem can cause. `check` reports both in one line. */
  explains?: readonly string[]
  /** True if `check` omits the problem once a probe has found its cause. */
  isSymptom?: boolean
}

const rows = {
  'server-replaced': { section: 'agent' },
  'store-failing': { section: 'agent' },
  'restore-partial': { section: 'backups' },
  'token-refused': { section: 'traffic', explains: ['no-healthy-endpoint'] },
  'not-enforced': { section: 'traffic' },
  'clock-skew': { section: 'clocks' },
  'certificate-expired': { section: 'certificates', explains: ['certificate-expired'] },
  'gateway-down': { section: 'peer', explains: ['no-gateway'] },
  'guest-unserved': { section: 'guests', explains: ['guest-refused', 'gateway-route-missing'] },
  'guest-certificate': { section: 'guests', explains: ['gateway-route-missing'] },
  'peer-silent': { section: 'peer' },
  'agent-lost': { section: 'agent', explains: ['no-healthy-endpoint'] },
  'proxy-down': { section: 'traffic', explains: ['no-healthy-endpoint'] },
  'app-down': { section: 'traffic', explains: ['no-healthy-endpoint'] },
  'plaintext-refused': { section: 'pods' },
  'port-closed': { section: 'pods' },
  'upstream-closed': { section: 'traffic' },
  'intention-missing': { section: 'traffic' },
  'app-slow': { section: 'traffic' },
  'app-failing': { section: 'traffic' },
  'host-rejected': { section: 'traffic' },
  'upstream-failing': { section: 'traffic', isSymptom: true },
  'upstream-slow': { section: 'traffic', isSymptom: true },
  'upstream-refusing': { section: 'traffic' },
  'calls-denied': { section: 'traffic' },
  'upstream-failover': { section: 'traffic' },
  'certificate-expiring': { section: 'certificates' },
  'certificate-source': { section: 'certificates' },
  'certificate-staged': { section: 'certificates' },
  'certificate-shared': { section: 'certificates' },
  'proxy-detached': { section: 'traffic' },
  'server-down': { section: 'agent' },
  'store-member-down': { section: 'agent' },
  'server-silent': { section: 'agent' },
  'backup-partial': { section: 'backups' },
  'entry-dormant': { section: 'traffic' },
  'member-mismatch': { section: 'shares' },
  'drain-lost': { section: 'pods' },
  'name-shared': { section: 'pods' },
  'plaintext-allowed': { section: 'pods' },
  'guest-refused': { section: 'guests' },
} satisfies Record<string, Row>

export type ProblemKind = keyof typeof rows

/** The kinds in the order in which problems are listed: causes before their symptoms. */
export const problemKinds = Object.keys(rows) as ProblemKind[]

/** A kind that a later release has added belongs to the last section. */
export function kindOf({ kind }: { kind: string }): Row {
  return Object.hasOwn(rows, kind) ? rows[kind as ProblemKind] : { section: 'traffic' }
}

export function explains(problem: { kind: string }, code = ''): boolean {
  return kindOf(problem).explains?.includes(code) === true
}
