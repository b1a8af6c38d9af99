// Fails for a kind of problem, or a command in printed advice, that nobody has classified. Add a case to test/e2e/diagnostics/advice.test.ts for it.
import { readdirSync, readFileSync } from 'node:fs'
import t from 'tap'
import { problemKinds } from '../../../../src/mesh/diagnostics/problem-kinds.ts'

const words = (text: string) => text.trim().split(/\s+/)
const kinds = {
  /** Their commands are in `advised`. */
  withCommands: words(`
    access-orphaned agent-lost backup-partial certificate-expired certificate-expiring certificate-source certificate-staged
    entry-dormant gateway-down guest-certificate guest-unserved host-rejected member-mismatch not-enforced restore-partial server-down
    upstream-closed upstream-failing backup-missing expired-early import-unshared peer-copied peer-ended peer-held peer-misnamed peer-pending peer-silent share-down
    share-ended share-expiring share-mismatch trust-refused file-differs file-failed file-skipped file-waiting limit-reached restriction-open names-broken drained
    server-replaced store-rolled-back`),
  /** test/kubernetes/adoption.test.ts applies their fixes. */
  ofPods: words('drain-lost intention-missing name-shared plaintext-allowed plaintext-refused port-closed'),
  /** Their advice has no command, or one that changes nothing. */
  withoutCommands: words(`
    app-down app-failing app-slow calls-denied certificate-shared clock-skew gateway-silent guest-failing guest-refused keys-unavailable
    address-unreached app-on-one-host cache-stale import-down import-expiring update-lost memory-small metrics-unserved notify-failing
    security-unchosen
    proxy-detached proxy-down proxy-silent server-silent sessions-missing store-failing store-member-down
    token-refused upstream-failover upstream-refusing upstream-slow target-left instance-ejected peer-unknown failover-omitted connections-remain`),
}

const inError = { notRun: 'is in the error of a refused request, not in a problem or an access report' }
const ofWrongClock = { notRun: 'needs a wrong clock, as in test/lifetime/expiry.test.ts' }
const mention = { notRun: 'names a command without its arguments' }

/** For each file and command: text from the end-to-end test that runs it, or why none does. */
const advised: Record<string, Record<string, string | { notRun: string }>> = {
  'backup-problems': {
    'snapshot restore': 'an interrupted restore',
    'snapshot save': 'a partial backup',
    up: 'logs, backups and versions',
  },
  'ca-problems': { 'connect ca rotate': 'an issuer that Vault does not renew', 'connect ca set-config': 'a supplied CA that expires' },
  'capability-problems': { up: mention },
  'dns-problem': {
    'acl token create': 'works after the step that it advises',
    'acl set-agent-token': 'until it follows its advice',
  },
  'names-problems': { up: { notRun: 'needs a host with --dns, as in test/e2e/up-dns.test.ts' } },
  'notified-problems': { up: { notRun: "needs the operator's webhook; see test/e2e/up-join.test.ts" } },
  'dormant-entries': { 'config write': 'entry-dormant' },
  'file-problems': {
    apply: { notRun: 'repeats the command that has failed; see test/e2e/sharing/apply.test.ts' },
    share: 'the advised command restores it on the listed terms',
    import: 'the advised command opens the port again',
  },
  'guest-problems': {
    gateway: 'a missing mesh gateway',
    'guest configure': 'without a domain',
    'guest update': 'without the caller',
    unshare: 'guest-unserved, for TCP',
  },
  'left-sidecars': { 'force-leave': 'a node that has left' },
  shares: { share: mention },
  'orphaned-access': { unshare: 'access-orphaned' },
  problems: {
    evict: 'evict fails for a joined host',
    'force-leave': 'agent-lost',
    gateway: 'a missing mesh gateway',
    'peering limit': mention,
    up: 'the token of the sidecars is deleted',
  },
  'rollback-problems': { evict: 'brought back the deleted token' },
  'server-problems': { 'force-leave': 'removes the lost server' },
  'runtime-problems': { share: 'host-rejected' },
  'member-problems': { share: 'member-mismatch' },
  'clock-problems': { 'acl token reinstate': ofWrongClock, 'join-token reinstate': ofWrongClock },
  'unenforced-problems': { 'connect redirect-traffic': mention },
  'closed-upstreams': { unimport: 'a port for a share that has ended' },
  'failure-causes': { gateway: 'starts the gateway of a partition' },
  credentials: {
    'acl mode': 'ACLs that are not enforced',
    evict: 'a stray workload is named',
    'intention create': mention,
    unshare: mention,
  },
  'confirm-change': {
    evict: 'evict fails for a joined host',
    'force-leave': 'a node that cannot confirm',
    'services deregister': 'a sidecar that is gone',
    up: 'the restore names the next step',
  },
  imports: { import: 'a host name that leaves the mesh', unimport: 'an import that overlaps' },
  nodes: { evict: 'a host that joined with a leaked token' },
  report: { 'peering offboard': 'a deleted peering', unshare: 'the advised command ends that' },
  restore: { 'guest configure': 'restored guest settings' },
  'restored-files': {
    unshare: 'the advised command ends that',
    unimport: 'an import that overlaps',
  },
  roots: {
    invite: 'the customer replaces its keys',
    'join-token create': 'returns with the advised token',
    'peering generate-token': 'the advised peering token',
    'snapshot save': 'no backup',
  },
  'access-text': { unshare: 'the advised command ends that', 'intention create': 'the denial that is gone' },
  'open-access': { unshare: 'the other shares of a peer' },
  'route-notes': { share: 'a route to a service that is not shared' },
  evict: {
    'replace-keys': 'evict fails for a joined host',
    'acl mode': mention,
    evict: 'while the workload has a way back',
    'join-token revoke': 'with which a host can return',
    leave: mention,
    'services deregister': 'whose service stays registered',
  },
  operator: { leave: inError },
  snapshot: { up: 'the token of the sidecars is deleted' },
  backup: { 'snapshot restore': 'an interrupted restore' },
  'guest-notes': { 'guest update': 'a certificate of a guest that a restore keeps closed' },
  'kept-revocations': { share: mention, import: mention },
  'revocation-text': {
    import: 'a revoked import that a write grants',
    share: mention,
    unimport: 'reopened the import of',
    unshare: 'a share that a restore keeps closed',
  },
  lift: { unshare: 'a denial of a saved copy', 'intention create': 'a local caller that no intention names' },
  'unshare-local': { unshare: 'a local caller behind a route', unimport: 'a local caller that can call a peer' },
  'restored-apps': { import: mention },
  'restored-partitions': { partition: inError },
  'restore-notes': {
    'acl mode': 'with another ACL mode',
    evict: 'a restored token',
    invite: 'an offboarded partner returns',
    'join-token revoke': 'with which a host can return',
    'peering offboard': 'a restored peering',
    'snapshot restore': 'a restore without the cluster key',
  },
  'share-notes': {
    gateway: 'a missing mesh gateway',
    'guest update': 'an unknown caller of a guest',
    share: 'the advised exception ends that',
  },
  'establish-warnings': {
    'peering delete': 'the advised command makes the second name work',
    'peering update': 'the advised command confirms the takeover',
  },
  'share-request': { intention: mention },
  share: { share: mention },
  import: { import: inError },
  unimport: { import: inError, unimport: inError },
  effects: { share: { notRun: 'only lists the shares' } },
  checks: { up: mention },
  'share-problems': { share: 'a share that expires', unshare: 'an audited denial' },
  'import-problems': { unimport: 'imports without a peering' },
  'peer-problems': {
    accept: 'the vendor offboards the customer',
    invite: 'refuse the former keys',
    'peering delete': 'the advised deletion ends its access',
    'peering establish': 'the advised peering token',
    'peering forget-copy': 'the operator clears',
    'peering generate-token': 'the advised peering token',
    'peering offboard': 'its invitation expires',
    'peering update': 'a mixed-up invitation',
    'replace-keys': 'a copy stays out',
  },
}

const folders = words(`
  agent/state/backup agent/operations/diagnostics agent/operations/access agent/apis/http/endpoints/operator agent/mesh/sharing agent/mesh/traffic cli/commands/diagnostics/check mesh/access`)
const testFiles = words(`
  agent/mesh/sharing/excepted-paths e2e/sharing/apply
  e2e/diagnostics/advice e2e/diagnostics/advice-for-servers e2e/sharing/access-reports e2e/security/eviction e2e/security/roots agent/mesh/traffic/lost-servers agent/mesh/traffic/targets
  e2e/diagnostics/outages e2e/security/copied-host e2e/up-join e2e/up-move agent/mesh/dns/loopback agent/mesh/peering/partner-meta
  e2e/peering/token-mix-ups cli/revocations agent/state/backup/etcd-recovery`)
const command =
  /(?<!of |this )isthmus (?!has no )((?:(?:peering|guest|config|snapshot|connect|ca|acl|token|join-token|intention|services) )*[a-z-]+)/g
const changesNothing = /\b(?:catalog|status|check|top|why|audit|members|operator|guest|read|list|report|instructions|get-config)$/

t.test('each kind of problem is classified', async t => {
  t.same(Object.values(kinds).flat().sort(), problemKinds.toSorted())
})

t.test('each advised command has a test, or a reason for having none', async t => {
  const tests = testFiles.map(name => readFileSync(`test/${name}.test.ts`, 'utf8'))
  for (const folder of folders)
    for (const file of readdirSync(`src/${folder}`).filter(each => each.endsWith('.ts'))) {
      const code = readFileSync(`src/${folder}/${file}`, 'utf8')
        .replaceAll(/^\s*(?:\/?\*|\/\/).*/gm, '')
        .replaceAll(/'isthmus'(?:,\s+'[a-z-]+')+/g, list => list.replaceAll(/',\s+'/g, ' '))
        .replaceAll(/isthmus(?:There)?`/g, 'isthmus ')
      for (const name of new Set(Array.from(code.matchAll(command), each => each[1]!).filter(each => !changesNothing.test(each)))) {
        const row = advised[file.slice(0, -3)]?.[name]
        t.ok(typeof row === 'string' ? tests.some(each => each.includes(row)) : row, `isthmus ${name}, in ${folder}/${file}`)
      }
    }
})
