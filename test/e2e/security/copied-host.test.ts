// A copy of a customer's host runs elsewhere. Also what the operator of a host sees of it: metrics, logs, backups and the debug file.
import { cpSync, globSync, mkdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { decodeInvitation, encodeInvitation } from '../../../src/wire/sharing/invitation.ts'
import { needsLinux } from '../../support/needs.ts'
import { call, until } from '../../support/processes.ts'
import { advised } from '../../support/scenes/advised.ts'
import { hostNamed, startApp, startPartnership, statusAt, stopHosts } from '../../support/scenes/up-hosts.ts'
import { freePorts } from '../../support/free-ports.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.setTimeout(600_000)

await t.test('two hosts', { skip: needsLinux('further loopback addresses') }, async t => {
  t.teardown(stopHosts)
  const { vendor, acme, api, apiPort, dbPort, backups, working } = await startPartnership('--metrics', '--access-log')
  const scrape = async (port = 9102) => (await fetch(`http://${vendor.address}:${port}/metrics`)).text()
  const secretsOf = (directory: string) =>
    ['agent/management-token', 'gateway.token', 'sidecars.token', 'agent/cluster-key'].map(name =>
      readFileSync(join(directory, name), 'utf8').trim(),
    )

  await t.test('one target has the metrics of all processes', async t => {
    const ofProxies = [
      /^isthmus_proxy_caller_requests_total.*peer="acme"/m,
      /^isthmus_proxy_reverse_sessions.*peer="acme"/m,
      /^process_cpu_seconds_total.*"sidecar"/m,
    ]
    const text = await scrape()
    for (const pattern of [...ofProxies, /^isthmus_peering_active.*peer="acme".* 1$/m]) t.match(text, pattern)
    const Config = { envoy_prometheus_bind_addr: `${vendor.address}:9103` }
    await vendor.must('config write -', JSON.stringify({ Kind: 'proxy-defaults', Name: 'global', Config, AccessLogs: { Enabled: true } }))
    const central = await until('the port of proxy-defaults is open', () => scrape(9103))
    for (const pattern of ofProxies) t.match(central, pattern)
    t.notMatch(central, 'isthmus_peering_active', 'that port leaves the agent to its own job')
  })

  await t.test('logs, backups and versions', async t => {
    await until('the access log names the partner', async () => /^(?!.*"level").*"caller":"host@acme"/m.test(vendor.log()))
    t.match(vendor.log(), 'they hold all keys')
    t.same(
      globSync('*.snap', { cwd: backups }).map(name => statSync(join(backups, name)).mode & 0o777),
      [0o600],
      'one backup exists, for its owner only',
    )
    for (const host of [vendor, acme]) t.match(await host.must('status'), /: connected.*, version \d+\.\d+/)
  })

  await t.test('a backup directory that fails does not replace one that works', async t => {
    const broken = temporaryDirectory('backups')
    mkdirSync(join(broken, globSync('*.snap', { cwd: backups })[0]!))
    t.match((await vendor.up('--backup-dir', broken)).log(), `Backups still go to ${backups}.`)
    await until('the former directory is in use', async () => (await vendor.problems()).length === 0)
    await working()
  })

  await t.test('the debug file has no secret, and nothing about other partners', async t => {
    const invitation = await vendor.must('invite globex --for 1s')
    await vendor.must(`share payroll ${api.flags} --with globex --for 1h`)
    await vendor.must('share globex-reports --with acme,globex')
    await vendor.must('share ledger --with web@initech')
    await vendor.must('kv put password planted-value')
    await vendor.must('share api --with acme --path / --path /hook/planted-term --method GET')
    await call(apiPort, '/planted-path?key=planted-query', { method: 'POST', headers: { authorization: 'Bearer planted-header' } })
    await until('the denial is logged', async () => vendor.log().includes('denied a call from host@acme'))
    const [whole, own] = [await vendor.must('debug --output -'), await vendor.must('debug acme --output -')]
    t.match(own, /Versions.*Problems.*Partner acme.*db@acme through \S+: ok.*denied a call from host@acme/s, 'it has all sections')
    t.match(whole, /globex.*payroll.*initech/s, 'without a name, it covers all partners')
    t.notMatch(own, /globex|payroll|initech|ledger/)
    const secrets = ['planted', decodeInvitation(invitation).token.establishmentSecret, ...secretsOf(vendor.directory)]
    t.same(
      secrets.filter(each => (whole + own).includes(each)),
      [],
      'no secret is in either',
    )
    for (const line of ['unshare globex-reports', 'unshare ledger', 'peering offboard --name globex']) await vendor.must(line)
  })

  await t.test('a copy stays out', async t => {
    const [copy, [copyPort]] = [hostNamed('acme'), await freePorts(1)]
    await acme.stop()
    cpSync(acme.directory, copy.directory, { recursive: true })
    await copy.up()
    await copy.must(`import api@vendor --listen ${copyPort}`)
    await copy.must(`share db ${(await startApp('stolen', 'tcp')).flags} --with vendor`)
    await until('the copy answers the vendor', async () => (await call(dbPort, '/')).text === 'stolen')
    await acme.up()
    const report = async () => (await vendor.problems()).find(each => each.Kind === 'peer-copied')
    const { Advice } = await until('the copy is reported', report, undefined, 1000)
    t.equal(await statusAt(copyPort!), 200, 'the report refuses nothing')
    t.match(await vendor.run('check'), { code: 1, stdout: /failed +Two servers connect/ })
    t.match(await scrape(), /^isthmus_problems.*kind="peer-copied"/m)

    t.match(await vendor.must(advised(Advice, /If the copy is theirs/)), 'is cleared', 'the operator clears the report')
    await until('the active copy is reported again', report, undefined, 1000)

    await vendor.must(`snapshot save ${backups}/before.snap`)
    await copy.run('connect ca drop-roots --all')
    t.ok(await report(), 'new keys over the old stream do not clear the report')
    await until('the copy calls with its own new keys', async () => (await statusAt(copyPort!)) === 200)
    const invitation = await vendor.must(advised(Advice, /refuse the former keys/))
    const isCopyOut = async () => (await statusAt(copyPort!)) !== 200 && (await call(dbPort, '/').catch(() => undefined))?.text !== 'stolen'
    t.ok(await isCopyOut(), 'the invitation cuts the copy off')
    t.match(await vendor.must('status --problems'), 'Warning: The former keys of acme are refused')
    t.match(await acme.run('accept - --renew', invitation), { code: 1, stderr: /still unused.*isthmus replace-keys/s })
    const { peeringToken, expiresAt } = decodeInvitation(invitation)
    const stripped = encodeInvitation(btoa(atob(peeringToken).replace(/"RefusedKeys":"[^"]*",/, '')), expiresAt)
    t.match(await acme.run('accept - --renew', stripped), { code: 1, stderr: /refuses the keys of this host/ }, 'the vendor enforces it')

    const before = secretsOf(acme.directory)
    t.match(await acme.replaceKeys(), { code: 0, text: /vendor no longer accepts the former keys/ })
    t.same(
      secretsOf(acme.directory).filter(each => before.includes(each)),
      [],
      'the tokens and the cluster key are new',
    )
    t.match(await acme.run(`acl token list --token ${before[0]}`), { code: 1, stderr: /ACL not found/ })
    await acme.must('accept - --renew', await vendor.must('invite acme --renew'))
    await working()
    t.equal(await report(), undefined, 'the real host is back with its app and its port')
    await acme.stop()
    t.ok(await isCopyOut(), 'the copy does not stand in for it')

    await vendor.must(`snapshot restore --with-deleted ${backups}/before.snap`)
    t.ok(await isCopyOut(), 'a restore does not bring its peering back')
    await acme.up()
    await t.resolves(working(), 'and keeps that of the real host')
  })
})
