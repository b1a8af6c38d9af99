// Breaks a partnership of two hosts in many ways. Each side that can know the cause names it, and nothing else; `check` agrees; and the
// advised repair leaves no problem.
import { once } from 'node:events'
import { mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { createServer as createHttpServer, get, type ClientRequest } from 'node:http'
import { createServer, type Server } from 'node:net'
import { join } from 'node:path'
import { createServer as createTlsServer } from 'node:tls'
import t from 'tap'
import { accessors } from '../../../src/cli/commands/up/host.ts'
import { onlyDeep } from '../../support/deep.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLinux } from '../../support/needs.ts'
import { issue } from '../../support/partner-pki.ts'
import { until } from '../../support/processes.ts'
import { advised } from '../../support/scenes/advised.ts'
import { startPartnership, statusAt, stopHosts, type UpHost } from '../../support/scenes/up-hosts.ts'

interface Row {
  cause: () => unknown
  /** Matches all problems of that side, one line for each. A side without a pattern has none. */
  vendor?: RegExp | 'stopped'
  acme?: RegExp | 'stopped'
  /** Gets the lines of each side. Without a repair, the next row continues from the broken state. */
  repair?: (seen: { vendor: string; acme: string }) => unknown
  isSlow?: true
  /** Names the test that covers this row in CI. */
  repeats?: string
}

/** Waits until `status` matches and `check` reports the same problems. Returns them. */
function reported(host: UpHost, expected: Row['vendor'] = /^$/) {
  if (expected === 'stopped') return Promise.resolve({ text: '' })
  const read = async () => {
    const problems = await host.problems()
    const text = problems.map(each => `${each.Severity} ${each.Kind}: ${each.Text} ${each.Advice}`).join('\n')
    if (!expected.test(text)) throw new Error(`status says: ${text}`)
    const { code, stdout } = await host.run('check --format json')
    const lines = (JSON.parse(stdout) as { State: string; Next: string }[]).filter(each => each.State !== 'ok')
    const wanted = problems.map(each => `${each.Severity === 'critical' ? 'failed' : 'warning'} ${each.Advice}`)
    if (
      String(lines.map(each => `${each.State} ${each.Next}`).sort()) !== String(wanted.sort()) ||
      code !== Number(text.includes('critical '))
    )
      throw new Error(`status says: ${text}\ncheck exits with ${code}, and says: ${JSON.stringify(lines)}`)
    return { text }
  }
  return until(`status matches ${expected}`, read, 90_000, 1000)
}

t.setTimeout(1_500_000)

await t.test('outages', { skip: needsLinux('further loopback addresses') }, async t => {
  t.teardown(stopHosts)
  const { vendor, acme, api, db, publicPort, apiPort, backups, share, working } = await startPartnership()
  let squatter: Server | undefined
  const occupy = async (port: number, server?: Server) => {
    squatter?.close()
    squatter = server?.unref().on('connection', socket => socket.on('error', () => {}))
    if (squatter) await once(squatter.listen(port, '127.0.0.1'), 'listening')
  }
  const caches = () =>
    readdirSync(join(vendor.directory, 'sidecars')).flatMap(name =>
      name.endsWith('.snapshot.json') ? join(vendor.directory, 'sidecars', name) : [],
    )
  const accept = (seen: string, invitation: string) => acme.must(advised(seen, /new invitation/, { FILE: '-' }), invitation)
  let calling: NodeJS.Timeout | undefined
  let hung: ClientRequest | undefined
  const keepCalling = (path: string) => (calling = setInterval(() => void statusAt(apiPort, path), 300).unref())

  const rows: Record<string, Row> = {
    "the vendor's app stops": {
      cause: api.stop,
      vendor: /^critical app-down: .* does not answer at http:.*Start the app.*$/,
      acme: /^critical import-down: api@vendor is down.*$/,
      repair: api.start,
    },
    "the customer's database stops": {
      repeats: 'e2e/sharing/apps',
      cause: db.stop,
      vendor: /^critical import-down: db@acme is down.*$/,
      acme: /^critical app-down: .* does not answer at tcp:.*$/,
      repair: db.start,
    },
    'a share is about to expire': {
      repeats: 'e2e/sharing/import-terms',
      cause: () => vendor.must('share api --with acme --for 1h'),
      vendor: /^warning share-expiring: api for host@acme expires.*$/,
      acme: /^warning import-expiring: .*$/,
      repair: seen => vendor.must(advised(seen.vendor, /expires/)),
    },
    'a share has expired': {
      repeats: 'e2e/sharing/share-renewal',
      cause: () => vendor.must('share api --with acme --for 2s'),
      vendor: /^warning share-ended: api for host@acme expired.*$/,
      acme: /^critical upstream-closed: .*the share expired.*$/,
      repair: seen => vendor.must(advised(seen.vendor, /expired/)),
    },
    'a share is withdrawn': {
      cause: () => acme.must('unshare db --with vendor'),
      vendor: /^critical upstream-closed: .*acme withdrew the share.*$/,
      repair: () => acme.must('share db --with vendor'),
    },
    'a shared name is mistyped': {
      cause: () => acme.must('share bd --with vendor'),
      acme: /^critical share-down: bd for host@vendor: no such service.*$/,
      repair: seen => acme.must(advised(seen.acme, /no such/)),
    },
    'an imported name is mistyped': {
      cause: () => acme.must('import ipa@vendor --for host'),
      acme: /^warning import-unshared: ipa@vendor.*$/,
      repair: seen => acme.must(advised(seen.acme, /not shared/)),
    },
    'a partner has not accepted yet, which is no outage': {
      async cause() {
        await vendor.must('invite globex')
        await vendor.must('share api --with globex')
        await vendor.must(`import erp@globex --listen ${vendor.address}:7001`)
      },
    },
    'its invitation expires': {
      cause: () => vendor.must('invite globex --for 1s'),
      vendor: /^warning peer-pending: The invitation of globex has expired.*$/,
      repair: seen => vendor.must(advised(seen.vendor, /withdraw/)),
    },
    'a cache cannot be written': {
      async cause() {
        // Not even root can replace or unlink a directory.
        for (const path of caches()) {
          rmSync(path)
          mkdirSync(path)
        }
        const { code, stderr } = await vendor.run('share api --with acme --method GET')
        t.match(
          { code, stderr },
          { code: 0, stderr: /Not confirmed: the sidecar of api on vendor .*cannot update its cache/ },
          'the command names the stale cache',
        )
      },
      vendor: /^critical cache-stale: .*sidecars.*$/,
      repair: () => caches().forEach(path => rmSync(path, { recursive: true })),
    },
    'the customer is switched off': {
      repeats: 'e2e/diagnostics/status',
      cause: acme.stop,
      acme: 'stopped',
      vendor: /^critical peer-silent: Peer acme is not connected.*$/,
    },
    'and the vendor restarts meanwhile': {
      repeats: 'e2e/diagnostics/status',
      cause: () => vendor.stop().then(() => vendor.up()),
      acme: 'stopped',
      vendor: /^critical peer-silent: Peer acme is not connected.*$/,
      repair: () => acme.up(),
    },
    'the vendor is switched off while the customer calls': {
      cause: () => vendor.stop().then(() => keepCalling('/')),
      vendor: 'stopped',
      acme: /^critical peer-silent: .*the connection is refused.*$/,
    },
    'a firewall inspects TLS': {
      cause() {
        clearInterval(calling)
        return occupy(publicPort, createTlsServer(issue('Watchtower')))
      },
      vendor: 'stopped',
      acme: /^critical peer-silent: .*Watchtower.*Exempt .* from TLS inspection.*$/,
    },
    "a web server has the vendor's port": {
      cause: () => occupy(publicPort, createHttpServer()),
      vendor: 'stopped',
      acme: /^critical peer-silent: .*without TLS.*$/,
      async repair() {
        await occupy(0)
        await vendor.up()
        // The calls that failed during the outage stay a problem until one succeeds.
        await working()
      },
    },
    'the vendor offboards the customer': {
      cause: () => vendor.must('peering offboard --name acme'),
      acme: /^critical peer-ended: .*$/,
      repair: async seen => accept(seen.acme, await vendor.must('invite acme --renew')).then(share),
    },
    'the customer replaces its keys': {
      isSlow: true,
      cause: () => acme.replaceKeys(),
      vendor: /^critical peer-ended: .*$/,
      acme: /^critical peer-silent: .*given up.*$/,
      repair: async seen => accept(seen.acme, await vendor.must(advised(seen.vendor, /invite it again/))),
    },
    'the vendor restores a backup from before the last invitation': {
      isSlow: true,
      async cause() {
        await vendor.must(`snapshot save ${backups}/old.snap`)
        await acme.must('accept - --renew', await vendor.must('invite acme --renew'))
        await vendor.must(`snapshot restore --with-deleted ${backups}/old.snap`)
      },
      vendor: /^critical peer-silent: .*$/,
      acme: /^critical peer-silent: .*refuses the secret.*$/,
      repair: async seen => accept(seen.acme, await vendor.must('invite acme --renew')),
    },
    'an app is slow, which is no failure': {
      isSlow: true,
      cause: () => keepCalling('/slow'),
      vendor: /^warning app-slow: .*$/,
      acme: /^warning upstream-slow: .*$/,
      repair: () => clearInterval(calling),
    },
    'an app hangs, and its caller waits': {
      isSlow: true,
      cause: () => (hung = get({ host: '127.0.0.1', port: apiPort, path: '/hang', agent: false }).on('error', () => {})),
      vendor: /^warning app-slow: api has begun no response .* a request waits.*$/,
      acme: /^warning upstream-slow: api@vendor has begun no response.*$/,
      repair: () => hung!.destroy(),
    },
    'the token of the sidecars is deleted': {
      isSlow: true,
      cause: () => vendor.must(`acl token delete --accessor-id ${accessors.sidecars}`),
      vendor: /^critical token-refused: .*isthmus up$/,
      repair: () => vendor.up(),
    },
    "the vendor's gateway hangs": {
      isSlow: true,
      cause: () => process.kill(vendor.pids()[1]!, 'SIGSTOP'),
      vendor: /^critical gateway-silent: .*$/,
      acme: /^critical peer-silent: .*$/,
      repair: () => process.kill(vendor.pids()[1]!, 'SIGCONT'),
    },
    'another program takes an imported port': {
      isSlow: true,
      cause: () =>
        acme
          .stop()
          .then(() => occupy(apiPort, createServer()))
          .then(() => acme.up()),
      acme: /^critical upstream-closed: .*cannot bind the port.*$/,
      repair: () => occupy(0),
    },
    'the directory of the backups is lost': {
      isSlow: true,
      cause() {
        renameSync(backups, `${backups}.away`)
        writeFileSync(backups, '')
        process.kill(vendor.pids()[0]!)
      },
      vendor: /^warning backup-missing: The daily backup fails.*$/,
      repair() {
        rmSync(backups)
        renameSync(`${backups}.away`, backups)
      },
    },
    'the vendor changes its port while the customer is off': {
      isSlow: true,
      async cause() {
        await acme.stop()
        await reported(vendor, /^critical peer-silent: Peer acme is not connected.*$/)
        const moved = await vendor.up('--public', `127.0.0.1:${(await freePorts(1))[0]}`)
        t.match(moved.log(), 'disconnected partners (acme)', 'up names the partner that misses the change')
        await acme.up()
      },
      vendor: /^critical peer-silent: .*$/,
      acme: /^critical peer-silent: .*the connection is refused.*$/,
      async repair(seen) {
        const accepted = await acme.must('accept - --renew', await vendor.must(advised(seen.vendor, /former address/)))
        t.match(accepted, 'Next: isthmus status vendor', 'a renewal asks for no new import')
      },
    },
  }

  for (const [name, row] of Object.entries(rows)) {
    if ((row.isSlow || row.repeats) && onlyDeep) continue
    await row.cause()
    const [atVendor, atAcme] = await Promise.all([reported(vendor, row.vendor), reported(acme, row.acme)])
    t.pass(`${name}: status and check name the cause`)
    if (!row.repair) continue
    await row.repair({ vendor: atVendor.text, acme: atAcme.text })
    await Promise.all([reported(vendor), reported(acme)])
    await working()
    t.pass(`${name}: the repair leaves no problem`)
  }
})
