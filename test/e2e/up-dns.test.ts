// A vendor with `isthmus up --dns` calls two customers by name, and keeps their web pages apart: docs/call-by-name.md#host-wide-names.
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { captureAddress } from '../../src/mesh/plan/transparent.ts'
import { needsProgram } from '../support/needs.ts'
import { until } from '../support/processes.ts'
import { advised } from '../support/scenes/advised.ts'
import { needsMachines, startMachine, stopMachines } from '../support/scenes/up-machines.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

t.setTimeout(600_000)

const skip = needsMachines() || needsProgram('nft') || needsProgram('dig')

await t.test('isthmus up --dns', { skip, timeout: 600_000 }, async t => {
  t.teardown(stopMachines)
  const vendor = await startMachine('vendor', '10.0.0.1')
  const acme = await startMachine('acme', '10.0.0.2')
  const globex = await startMachine('globex', '10.0.0.3', { isUnprivileged: true })
  const hosts = () => readFileSync(vendor.hostsFile, 'utf8')
  const hostsBefore = hosts()
  /** Returns the body and the status, which is 000 without a response. */
  const curl = async (url: string, ...flags: string[]) =>
    (await vendor.exec('curl', '-s', '-m', '10', '-w', ' %{http_code}', ...flags, url)).stdout
  const answers = (url: string, body: string) => until(`${url} answers`, async () => (await curl(url)) === `${body} 200`)
  const dig = async (at: typeof vendor, ...query: string[]) => (await at.exec('dig', '+short', '@127.0.0.1', '-p', '8600', ...query)).stdout
  const name = 'http://web.virtual.acme.consul'

  // Acme is the vendor's router, and counts the packets to virtual addresses that reach it.
  vendor.shell('ip route add default via 10.0.0.2')
  acme.shell("nft 'table ip t { chain c { type filter hook prerouting priority 0; ip daddr 240.0.0.0/4 counter; }; }'")

  vendor.shell('ip route add 250.1.0.0/16 via 10.0.0.2')
  const flags = ['--name', 'vendor', '--public', '10.0.0.1:8443']
  t.match((await vendor.up(...flags, '--dns')).log(), /already uses 240.0.0.0\/4.*250\.1\.0\.0/, 'a host that uses the range is refused')
  vendor.shell('ip route del 250.1.0.0/16')

  let supervisor = await vendor.up(...flags)
  t.equal(hosts(), hostsBefore, 'the names are opt-in')
  t.match(await vendor.must('up --dns'), 'Every program of this host can call')
  await acme.up('--name', 'acme', '--accept', await vendor.saved('invite acme'))
  const unprivileged = await globex.up('--name', 'globex', '--dns', '--accept', await vendor.saved('invite globex'))
  for (const each of [acme, globex]) await each.must('share web --app 3000 --with vendor')
  await acme.must('share db --app tcp://localhost:3000 --with vendor')

  await t.test('a name reaches only what is imported for the host', async t => {
    await until('the names arrive', async () => ['web.virtual.globex', 'db.virtual.acme'].every(each => hosts().includes(each)))
    const advice = /isthmus import web@acme --for host/.exec(await curl(name))?.[0]
    t.ok(advice, 'a refusal names the command, although the peer has no entry')
    t.equal(await curl('http://db.virtual.acme.consul'), ' 000', 'a tcp service is refused too')
    t.match((await vendor.run('why host db@acme')).stdout, 'next: to allow it: isthmus import db@acme --for host', 'why names it')
    t.match(await vendor.must(advice!.replace('isthmus ', '')), 'web.virtual.acme.consul')
    t.equal(await curl(`${name}:3000`), 'acme 200', 'the name works at once, also at a port that a local server has')
    t.match(await curl('http://web.virtual.globex.consul'), ' 403', "the other partner's service stays closed")
    t.equal(await curl('http://240.9.9.9'), ' 000', 'and so does an unassigned address')
  })

  await t.test('lookups give addresses that can be called', async t => {
    await vendor.must(advised((await vendor.run('resolve db@acme')).stderr, /To import it/))
    t.equal(await curl('http://db.virtual.acme.consul:5432'), 'acme 200', 'the step that resolve advises opens the name')
    await vendor.must('import db@acme --for host --host db.acme.example')
    t.equal(await curl('http://db.acme.example:5432'), 'acme 200', 'an imported host works once the command has returned')
    t.match(vendor.shell('getent ahostsv6 db.acme.example || getent hosts db.acme.example'), '::ffff:24', 'IPv6 lookups end here too')
    const address = (await dig(vendor, 'web.virtual.acme.consul')).trim()
    t.equal(await curl(`http://${address}`), 'acme 200', "dig's answer can be called")
    t.match(
      (await vendor.run('why host web@acme --live')).stdout,
      /ok upstream +the programs of the host call web.virtual.*answered with 200/s,
    )
    t.equal(await vendor.must('resolve web@acme'), 'web.virtual.acme.consul\n')
    t.match(await vendor.must('status'), 'db.virtual.acme.consul, db.acme.example')
    globex.shell('ip route add 240.0.0.0/4 via 10.0.0.1')
    vendor.shell('echo 1 >/proc/sys/net/ipv4/ip_forward')
    t.equal((await globex.exec('curl', '-s', '-m', '2', `http://${address}`)).stdout, '', 'another machine gains no access')
  })

  await t.test('an imported host has a service for each port', async t => {
    const file = join(temporaryDirectory('files'), 'imports.yaml')
    const apply = (web: string | undefined, db: string) => {
      const imports = Object.entries({ web, db }).map(([name, host]) => ({ service: `${name}@acme`, host }))
      writeFileSync(file, JSON.stringify({ imports }))
      return vendor.run(`apply ${file}`)
    }
    t.match(await apply(undefined, 'git.acme.example'), { code: 0 })
    await t.resolves(answers('http://git.acme.example:81', 'acme'), 'a host without ports leads to its service at every port')
    const staysInMesh = { code: 0, stdout: /^(?!.*outside the mesh)/s, stderr: /^(?!.*outside the mesh)/s }
    t.match(await apply('git.acme.example:81', 'git.acme.example:23'), staysInMesh, 'a file gives it ports')
    t.match(await apply('git.acme.example:80', 'git.acme.example:22'), staysInMesh, 'and changes them')
    await t.resolves(until('any other port is refused', async () => (await curl('http://git.acme.example:81')) === ' 000'))
    for (const port of [80, 22]) await t.resolves(answers(`http://git.acme.example:${port}`, 'acme'), `port ${port} is served`)
    const own = await curl('http://git.acme.example', '-d', '', '-H', 'Origin: http://git.acme.example')
    t.equal(own, 'acme 200', "the app's own pages may call it")
    t.match(await vendor.must('status'), 'git.acme.example:22')
    t.match(await vendor.run('check'), { code: 0 }, 'the names count as working')
    await vendor.must('unimport db@acme --host git.acme.example:22')
    t.equal(await curl('http://git.acme.example:22'), ' 000', 'unimport removes one port')
    t.equal(await curl('http://git.acme.example'), 'acme 200', 'and leaves the other')
    await vendor.must('unimport web@acme --host git.acme.example:80')
  })

  await t.test('without root, a lookup gives the imported port', async t => {
    t.match(unprivileged.log(), 'Without root, --dns only answers queries on loopback')
    await vendor.must('share api --app 3000 --with globex')
    const imported = await globex.run('import api@vendor --listen 9000 --host api.vendor.example')
    t.match(imported, { code: 0, stderr: 'resolve api.vendor.example outside the mesh' }, 'an imported host has no effect')
    for (const each of ['api.virtual.vendor.consul', '_api._tcp.service.vendor.peer.consul'])
      t.equal(await dig(globex, each, 'SRV'), '1 1 9000 localhost.\n', each)
    t.equal(readFileSync(globex.hostsFile, 'utf8'), hostsBefore, 'and /etc/hosts is unchanged')
    await globex.must('down')
    const other = globex.launch(process.execPath, '-e', "net.createServer().listen(8600, () => console.log('up'))")
    await until('another program has the port', async () => other.log().includes('up'))
    t.match((await globex.up('--dns')).log(), 'dig @127.0.0.1 -p 18600', 'repeating the flag moves a port that was taken')
  })

  await t.test('each partner is a site of its own', async t => {
    t.match(await vendor.must('import web@acme --listen 9001'), 'http://web.acme.localhost:9001')
    await vendor.must('import web@globex --listen 9002')
    await vendor.must('import db@acme --listen 9003')
    t.equal(await vendor.must('resolve db@acme'), 'db.virtual.acme.consul\n', 'a port does not change what scripts get')
    t.match(await vendor.must('status'), 'http://web.globex.localhost:9002')
    const post = (url: string, origin: string) => curl(url, '-d', '', '-H', `Origin: ${origin}`)
    for (const url of [name, 'http://localhost:9001']) {
      t.match(await post(url, 'http://localhost:9002'), ' 403', `${url} refuses the other partner's page`)
      t.equal(await post(url, 'http://localhost:5173'), 'acme 200', 'and admits a local one')
    }
    await vendor.must('import web@acme --allow-origin https://app.example')
    t.equal(await post(name, 'https://app.example'), 'acme 200', '--allow-origin applies to the name')
    t.equal(await curl('http://web.acme.localhost:9001'), 'acme 200')
    t.match(await curl('http://web.acme.localhost:9002'), ' 403', "a port refuses another partner's name")
    t.equal(await curl(`http://web.globex.localhost:9003/${'a'.repeat(100_000)}`), ' 000', 'and so does a tcp port, after any URL')
    t.equal(await curl('http://db.acme.localhost:9003'), 'acme 200', 'which accepts its own')
  })

  await t.test('one import covers all partners', async t => {
    await globex.must('share wiki --app 3000 --with vendor')
    t.match(
      (await vendor.run('import wiki@* --for host')).stderr,
      '(acme, globex); to cover them, add --all-peers',
      'skipped peers are named',
    )
    await vendor.must('import wiki@* --for host --all-peers')
    await answers('http://wiki.virtual.globex.consul', 'globex')
    t.match(await vendor.run('load wiki.virtual.globex.consul --connections 1 --duration 200ms'), { code: 0, stdout: /statuses +200/ })
    await vendor.must('unimport wiki@globex')
    t.match(await curl('http://wiki.virtual.globex.consul'), ' 403', 'unimport closes it for one')
  })

  await t.test('the names return after a reload of the firewall, and an edit of /etc/hosts', async t => {
    vendor.shell('nft flush ruleset')
    writeFileSync(vendor.hostsFile, hostsBefore)
    await t.resolves(answers(name, 'acme'))
    const local = vendor.launch(process.execPath, '-e', "http.createServer((_, r) => r.end('local')).listen(80, () => console.log('up'))")
    await until('a local server listens', async () => local.log().includes('up'))
    // The stopped supervisor cannot restore the rule.
    supervisor.child.kill('SIGSTOP')
    vendor.shell('nft flush ruleset')
    t.equal(await curl(name, '-m', '1'), ' 000', 'without the rule, a call fails instead of reaching a local server')
    t.match(await vendor.run('check'), { code: 1, stdout: /firewall rule for the virtual addresses is missing/ })
    supervisor.child.kill('SIGCONT')
    await answers(name, 'acme')
    appendFileSync(vendor.hostsFile, '192.0.2.7 db.acme.example\n')
    t.match(await vendor.must('status'), 'Calls to db.acme.example bypass the mesh')
    writeFileSync(vendor.hostsFile, hostsBefore)
  })

  await t.test('the agent has the result of the check, for imported names too', async t => {
    await vendor.must('import db@acme --for host --host db.acme.example')
    const problems = async () => (await vendor.must('watch --type problems')).includes('Calls to db.acme.example bypass the mesh')
    appendFileSync(vendor.hostsFile, '192.0.2.7 db.acme.example\n')
    await t.resolves(until('the API lists it', problems, 90_000, 1000), 'the API lists a name that leaves the mesh')
    t.equal((await vendor.must('status')).match(/bypass the mesh/g)?.length, 1, 'status lists it once')
    writeFileSync(vendor.hostsFile, hostsBefore)
    await t.resolves(
      until('the API drops it', async () => !(await problems()), 60_000, 1000),
      'until the name works again',
    )
  })

  await t.test('a program that takes the port of the sidecars gets no call', async t => {
    const sidecars = vendor.pidOf('sidecars')
    supervisor.child.kill('SIGSTOP')
    process.kill(sidecars, 'SIGKILL')
    const takePort = async (host: string, ...asUser: string[]) => {
      const script = `const listen = () => server.listen(15001, '${host}')
        const server = http.createServer((_, r) => r.end('other')).on('listening', () => console.log('up')).on('error', () => setTimeout(listen, 50))
        listen()`
      const other = vendor.launch(process.execPath, '-e', [...asUser, script].join('\n'))
      await until('another program has the port', async () => other.log().includes('up'))
      return other
    }
    const ofOtherUser = await takePort(captureAddress('host'), 'process.setuid(65534)')
    t.equal(await curl(name, '-m', '1'), ' 000', "not another user's, at the sidecars' own address")
    await ofOtherUser.stop()
    await takePort('0.0.0.0')
    t.equal(await curl(name), ' 000', "nor root's, on all addresses")
    supervisor.child.kill('SIGCONT')
    await t.resolves(answers(name, 'acme'), 'the next sidecars use another port')
  })

  await t.test('unimport closes the connections to a name', async t => {
    await vendor.must('import db@acme --for host --host db.acme.example')
    const script =
      "net.connect(1, 'db.acme.example').on('data', () => console.log('open')).write('GET / HTTP/1.1\\r\\nHost: a\\r\\n\\r\\nGET /')"
    const client = vendor.launch(process.execPath, '-e', script)
    await until('the connection is open', async () => client.log().includes('open'))
    await vendor.must('unimport db@acme --for host')
    await t.resolves(until('it is reset', async () => client.log().includes('ECONNRESET')))
    t.match(hosts(), /^24\S+ db.acme.example/m, 'the host name stays in the mesh')
  })

  await t.test('while the host is down, its names lead nowhere', async t => {
    await vendor.must('down')
    t.match(vendor.shell('getent ahostsv4 db.acme.example'), /^255\.255\.255\.255/)
    supervisor = await vendor.up()
    await t.resolves(answers(name, 'acme'), 'the next start restores them without the flag')
  })

  await t.test('a restore on a host with --dns brings back the ports', async t => {
    const backup = join(temporaryDirectory('backup'), 'vendor.snap')
    await vendor.must(`snapshot save ${backup}`)
    await vendor.must('down')
    vendor.shell(`rm -r ${vendor.directory}`)
    supervisor = await vendor.up(...flags, '--dns')
    await vendor.must(`snapshot restore ${backup}`)
    await vendor.must('up')
    for (const url of [name, 'http://localhost:9001']) await t.resolves(answers(url, 'acme'), url)
  })

  t.match(acme.shell('nft list table ip t'), 'packets 0', 'no packet to a virtual address has left the host')
  const withNames = hosts()
  t.match(
    (await vendor.run('up --no-dns')).stderr,
    'programs now resolve db.acme.example by DNS',
    'a name that leaves the mesh is reported',
  )
  t.equal(hosts(), hostsBefore, '--no-dns restores /etc/hosts')
  t.notMatch(vendor.shell('nft list ruleset; ip route'), /isthmus|240\./, 'and removes the rule and the routes')
  writeFileSync(vendor.hostsFile, withNames)
  await vendor.must('up')
  t.equal(hosts(), hostsBefore, 'the next run completes an interrupted --no-dns')
})
