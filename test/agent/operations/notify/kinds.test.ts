// For every kind of problem: who finds it, what ends it, and whether it is posted. A new kind needs a row.
import t from 'tap'
import { ofLeader } from '../../../../src/agent/operations/diagnostics/notified-problems.ts'
import { inOrder } from '../../../../src/agent/operations/diagnostics/problems.ts'
import { type ProblemKind, problemKinds } from '../../../../src/mesh/diagnostics/problem-kinds.ts'

/**
 * Found by: `server`, from its tables, store and peer streams; `proxy`, which reports it; `host`, whose sidecar checks the names.
 * Ended by: `state`, a new reading without the condition; `report`, a proxy's report without it; `call`, a successful call or the end of
 * the share; `time`, for a past event that no later reading can undo.
 */
const table = `
  server-replaced      proxy   state   posted
  store-failing        server  state   posted
  store-rolled-back    server  state   posted
  security-unchosen    server  state   posted
  restore-partial      server  time    posted
  token-refused        server  state   posted
  not-enforced         server  state   posted
  restriction-open     server  state   posted
  cache-stale          proxy   state   posted
  names-broken         host    state   posted
  clock-skew           server  state   posted
  expired-early        server  state   posted
  peer-copied          server  state   posted
  peer-held            server  state   posted
  peer-misnamed        server  state   posted
  certificate-expired  server  state   posted
  gateway-down         server  state   posted
  gateway-silent       server  state   posted
  sessions-missing     proxy   report  posted
  guest-unserved       server  state   posted
  guest-certificate    proxy   report  posted
  guest-failing        proxy   call    posted
  peer-ended           server  state   posted
  peer-silent          server  state   posted
  trust-refused        server  state   posted
  agent-lost           server  state   posted
  proxy-down           server  state   posted
  proxy-silent         server  state   posted
  keys-unavailable     proxy   report  posted
  app-down             server  state   posted
  share-down           server  state   posted
  import-down          server  state   posted
  plaintext-refused    proxy   time    posted
  port-closed          proxy   time    posted
  upstream-closed      server  state   posted
  intention-missing    proxy   call    posted
  limit-reached        proxy   report  posted
  app-slow             proxy   call    posted
  app-failing          proxy   call    posted
  host-rejected        proxy   call    posted
  upstream-failing     proxy   call    posted
  upstream-slow        proxy   call    posted
  upstream-refusing    proxy   call    posted
  calls-denied         proxy   call    posted
  target-left          proxy   call    posted
  instance-ejected     proxy   call    posted
  drained              server  state   posted
  upstream-failover    proxy   call    posted
  connections-remain   proxy   report  posted
  certificate-expiring server  state   posted
  certificate-source   server  state   posted
  certificate-staged   server  state   posted
  certificate-shared   server  state   posted
  proxy-detached       server  state   posted
  metrics-unserved     proxy   report  posted
  notify-failing       server  state   unposted
  memory-small         proxy   state   posted
  server-down          server  state   posted
  store-member-down    server  state   posted
  server-silent        server  state   posted
  backup-partial       server  state   posted
  backup-missing       server  state   posted
  address-unreached    proxy   report  posted
  app-on-one-host      server  state   posted
  peer-pending         server  state   posted
  update-lost          server  state   posted
  file-failed          server  state   posted
  file-skipped         server  state   posted
  file-waiting         server  state   posted
  file-differs         server  state   posted
  share-ended          server  state   posted
  share-expiring       server  state   posted
  share-mismatch       server  state   posted
  import-unshared      server  state   posted
  import-expiring      server  state   posted
  entry-dormant        server  state   posted
  failover-omitted     server  state   posted
  peer-unknown         server  state   posted
  access-orphaned      server  state   posted
  member-mismatch      server  state   posted
  drain-lost           proxy   time    posted
  name-shared          server  state   posted
  plaintext-allowed    server  state   posted
  guest-refused        proxy   time    unposted`

const rows = table
  .trim()
  .split('\n')
  .map(line => line.trim().split(/ +/) as [ProblemKind, string, string, string])

t.strictSame(rows.map(([kind]) => kind).sort(), problemKinds.toSorted(), 'each kind has one row')

for (const [kind, , endedBy, posted] of rows) {
  const problems = inOrder([{ kind, text: 'It fails.', advice: '' }])
  const read = (all: typeof problems, { hasCalls = false, hasReports = false }) => {
    const evidence = { hasSuccess: () => hasCalls, isUnreported: () => !hasReports, isGone: () => false }
    return ofLeader({ causes: all, all, evidence, isComplete: true }, problems)
  }
  const ends = (given: object) => read([], given).states[0] === 'ended'
  const needs = ends({}) ? 'nothing' : ends({ hasReports: true }) ? 'report' : ends({ hasReports: true, hasCalls: true }) ? 'call' : 'never'
  t.equal(needs, endedBy === 'state' || endedBy === 'time' ? 'nothing' : endedBy, `${kind} is ended by ${endedBy}`)
  t.equal(read(problems, {}).problems.length > 0, posted === 'posted', `${kind} is ${posted}`)
}
