// A vendor with two hosts of `isthmus up`, and its customer: docs/add-hosts.md#make-a-host-of-up-redundant.
import { randomBytes } from 'node:crypto'
import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { onlyDeep } from '../support/deep.ts'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { cliPath, until } from '../support/processes.ts'
import { needsMachines, startMachine, stopMachines } from '../support/scenes/up-machines.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

t.setTimeout(900_000)

await t.test('isthmus up --join', { skip: needsMachines(), timeout: 900_000 }, async t => {
  t.teardown(stopMachines)
  const first = await startMachine('first', '10.0.0.1')
  const second = await startMachine('second', '10.0.0.2')
  const third = await startMachine('third', '10.0.0.3')
  const acme = await startMachine('acme', '10.0.0.9')
  const port = 12_000
  const callsPassThrough = async (host: typeof first, name: string) => {
    await until(`acme reaches the app of ${name}`, async () => (await acme.call(port)) === name, 90_000)
    await until(`${name} reaches acme`, async () => (await host.call(port)) === 'acme', 90_000)
  }
  const joinSecond = async () => second.up('--join', await first.saved('join-token create --host second'), '--public', '10.0.0.2:8443')

  await first.up('--name', 'vendor', '--public', '10.0.0.1:8443', '--bind', '127.0.0.1')
  await acme.up('--name', 'acme', '--accept', await first.saved('invite acme'))
  await first.must('share api --app 3000 --with acme')
  await acme.must(`import api@vendor --listen ${port}`)

  await t.test('the public port stays open while the first host gets an address for other hosts', async t => {
    const dialling = acme.launch('bash', '-c', 'while true < /dev/tcp/10.0.0.1/8443; do echo open; sleep 0.1; done')
    await until('acme dials', async () => dialling.log().includes('open'))
    await first.must('up --foreground --bind 10.0.0.1')
    t.notMatch(dialling.log(), 'refused')
    await dialling.stop()
    await t.resolves(until('acme reaches the app', async () => (await acme.call(port)) === 'first', 90_000))
  })

  const closed = await second.up('--join', await first.saved('join-token create --host second'))
  t.match(closed.log(), /its own --public.*Nothing was installed/s, 'each host of a vendor must be public')
  const file = await first.saved('join-token create --host second')
  let supervisor = await second.up('--join', file, '--public', '10.0.0.2:8443', '--metrics')
  t.match(supervisor.log(), 'second is up.')
  t.match((await third.up('--join', file)).log(), /used once.*--host second/, 'a join file works once')
  t.notOk(existsSync(third.directory), 'and a refused host keeps nothing')
  t.match(await first.run('join-token create --host second'), { code: 1, stderr: /isthmus evict second/ }, 'a name is given once')

  await acme.must('share db --app tcp://localhost:3000 --with vendor')
  t.match(await second.must('status'), 'Only the host vendor has api', 'status warns of an app that one host has')
  await second.must('share api --app 3000 --with acme')
  t.notMatch(await second.must('status'), 'Only the host', 'until the other has it, too')
  for (const host of [first, second]) {
    t.match(await host.must('import db@acme --listen auto'), `:${port} leads to db@acme`, 'both hosts choose the same port')
    const isNamed = (await second.must('status')).includes(`:${port} on vendor`)
    t.equal(isNamed, host === first, 'status names the host of a port while only that host has it')
  }
  await callsPassThrough(second, 'second')

  const hasMetrics = async () => /^isthmus_.*service="api"/m.test(await second.call(9102, '/metrics'))
  await t.resolves(until('a scrape is complete', hasMetrics, 90_000), 'the joined host serves the metrics of its proxies')

  const listed = join(temporaryDirectory('apply'), 'access.yaml')
  const apply = (host: typeof first, ...names: string[]) => {
    writeFileSync(listed, JSON.stringify({ apps: names.map(name => ({ name, app: '3000', shares: [{ with: 'acme' }] })) }))
    return host.run(`apply ${listed}`)
  }
  const staysClosed = { stdout: 'Nothing was changed.', stderr: /stays closed/ }

  await t.test("a second host's file restores nothing that was revoked", async t => {
    await apply(second, 'old', 'older')
    await first.must('unshare old older --with acme')
    t.match(await apply(first, 'old'), staysClosed)
  })

  await t.test('a returning sidecar waits for a slow server, and serves nothing that was revoked', async t => {
    supervisor.child.kill('SIGSTOP')
    process.kill(second.pidOf('sidecars'), 'SIGKILL')
    await first.run('unimport db@acme')
    const server = first.pidOf('agent')
    process.kill(server, 'SIGSTOP')
    supervisor.child.kill('SIGCONT')
    const logged = supervisor.log().length
    await until('the agent has stopped waiting', async () => supervisor.log().includes('serves nothing until', logged), 90_000)
    t.equal(await second.call(port), '', 'no call passes')
    process.kill(server, 'SIGCONT')
    for (const host of [first, second])
      await until('the port is open again', async () => (await host.run('import db@acme --listen auto')).code === 0, 90_000)
    await callsPassThrough(second, 'second')
  })

  await t.test('without the first host', async t => {
    first.cutPower()
    await t.resolves(callsPassThrough(second, 'second'), 'calls pass in both directions')
    await second.must('down')
    supervisor = await second.up('--join', file)
    t.match(supervisor.log(), 'No server is reachable', 'the second host starts, also with its used file')
    await t.resolves(callsPassThrough(second, 'second'), 'and serves again')
    t.match(await second.run('resolve db@acme'), { code: 0, stdout: `127.0.0.1:${port}` }, 'a port is resolved')
    t.match(await second.run('unshare api --with acme'), { code: 1, stderr: /isthmus down/ }, 'a revocation fails, and names the remedy')
    await first.up()
  })

  await t.test("the webhook of the second host alone does not pass for the cluster's", async t => {
    const receiver = second.launch(
      process.execPath,
      '-e',
      "http.createServer((_, r) => r.end()).listen(9000, '127.0.0.1', () => console.log('up'))",
    )
    await until('the receiver listens', async () => receiver.log().includes('up'))
    const tested = await second.run('up --foreground --notify http://127.0.0.1:9000/ --notify-test')
    t.match(tested, { code: 1, stderr: /no running server has the webhook of second/ }, 'the test fails')
    await second.must('up --foreground --no-notify')
  })

  await t.test('a host that was stopped while the first one ran takes over', async t => {
    await callsPassThrough(first, 'first')
    await until('the second host has a server', async () => (await second.run('status')).code === 0, 90_000)
    await second.must('down')
    await until('acme still tries it', async () => (await acme.run('check')).stdout.includes('10.0.0.2:8443 cannot be reached'), 90_000)
    await first.must('down')
    await second.up()
    await t.resolves(callsPassThrough(second, 'second'), 'calls pass in both directions')
    // The result of an earlier probe of the addresses is cached for a while.
    const blamesFirst = async () =>
      /not connected\. At 10\.0\.0\.1:8443, .*10\.0\.0\.2:8443 accepted/.test((await acme.run('check')).stdout)
    await t.resolves(until('check has probed both hosts', blamesFirst, 60_000), 'check blames the first host')
    second.shell(`rm ${second.directory}/sidecars/*.leaf.json`)
    t.match(await second.run('up --foreground'), { code: 1, stderr: /calls of api, host.* fail/ }, 'up fails without certificates')
    await first.up()
  })

  await t.test('without the second host', { skip: onlyDeep }, async t => {
    second.cutPower()
    await t.resolves(callsPassThrough(first, 'first'), 'calls pass in both directions')
    await second.up()
  })

  await t.test('replace-keys', { skip: onlyDeep }, async t => {
    await callsPassThrough(second, 'second')
    t.match(await first.must('replace-keys'), 'Evicted second.')
    await second.must('down')
    await joinSecond()
    await t.resolves(callsPassThrough(second, 'second'), 'the host joins again with its apps and ports')
  })

  await t.test('down --purge removes only the joined host', async t => {
    const hasTokens = async () => (await first.must('acl token list')).includes('on second')
    t.ok(await hasTokens(), 'it has tokens before')
    await second.must('down --purge --yes')
    t.notOk(await hasTokens(), 'and none afterwards')
    t.notMatch(await first.must('catalog nodes'), 'second', 'its node is gone')
    await t.resolves(callsPassThrough(first, 'first'), 'the partnership stays')
  })

  await t.test("the revocations of a removed host's file stay", async t => {
    t.match(await apply(first, 'old', 'older'), staysClosed)
    await apply(first)
    t.match(await apply(first, 'older'), staysClosed, 'also if the share is removed and listed again')
  })

  await t.test('evict fails for a joined host, and names the step that ends its access', async t => {
    const backup = join(temporaryDirectory('backup'), 'file')
    await first.must(`snapshot save ${backup}`)
    await third.up('--join', await first.saved('join-token create --host third'), '--public', '10.0.0.3:8443')
    await third.must(`import db@acme --listen ${port}`)
    await until('it reaches acme', async () => (await third.call(port)) === 'acme', 90_000)
    await first.must(`snapshot restore --with-deleted ${backup}`)
    t.match(await first.must('replace-keys --dry-run'), 'Would evict third', 'a host is known after a restore has deleted its tokens')
    t.match(await first.run('join-token create --host third'), { code: 1, stderr: /isthmus evict third/ }, 'and keeps its name')
    const { code, stdout, stderr } = await first.run('evict third')
    t.equal(code, 1)
    t.match(stdout + stderr, /third can call partners.*: isthmus replace-keys/)
    const isOpen = async () => (await first.run('status')).stdout.includes('"evict third" do not hold on third')
    await until('it stays a problem', isOpen)
    await t.test('that step', { skip: onlyDeep }, async t => {
      await first.must('replace-keys')
      t.equal(await third.call(port), '', 'acme refuses the evicted host')
      await until('the problem has ended', async () => !(await isOpen()))
      await t.resolves(callsPassThrough(first, 'first'), 'and accepts the first one')
    })
    await third.must('down')
  })

  await t.test('three servers on etcd', { skip: onlyDeep || skipWithoutEtcd }, async t => {
    await joinSecond()
    await second.must('share api --app 3000 --with acme')
    await second.must('import db@acme --listen auto')
    await callsPassThrough(second, 'second')
    const machines = [first, second, third]
    for (const { address, launch } of machines)
      launch(
        process.env['ETCD_BIN'] ?? 'etcd',
        `--name=${address}`,
        `--data-dir=${temporaryDirectory('etcd')}`,
        ...['listen', 'advertise'].map(flag => `--${flag}-client-urls=http://${address}:2379`),
        ...['listen', 'initial-advertise'].map(flag => `--${flag}-peer-urls=http://${address}:2380`),
        `--initial-cluster=${machines.map(each => `${each.address}=http://${each.address}:2380`).join()}`,
      )
    // The page's files are used without TLS, which test/agent/state/store/etcd/access.test.ts covers.
    const page = readFileSync('docs/high-availability.md', 'utf8')
      .split('## Grow hosts of `up` to three servers')[1]!
      .replaceAll('https:', 'http:')
      .replaceAll(/.*_file .*\n/g, '')
      // The page adds this line with `isthmus keygen`.
      .replace('store {', `encrypt = "${randomBytes(32).toString('base64')}"\nstore {`)
    const copyFromPage = (name: string, directory: string) =>
      writeFileSync(join(directory, name), page.split(`# ${name}\n`)[1]!.split('```')[0]!)

    const [data, config] = [join(first.directory, 'agent'), join(first.directory, 'agent.d')]
    await first.must('down')
    await first.must(`agent --config-dir ${config} --data-dir ${data} --save-snapshot ${data}/move.snap`)
    renameSync(join(data, 'store'), join(data, 'store.old'))
    copyFromPage('etcd.hcl', config)
    await first.must(`agent --config-dir ${config} --data-dir ${data} --restore-snapshot ${data}/move.snap`)
    t.match((await first.up()).log(), 'vendor is up.')
    for (const { address, launch } of [second, third]) {
      const own = temporaryDirectory('server')
      for (const name of ['etcd.hcl', 'server.hcl']) copyFromPage(name, own)
      const flags = `--config-dir ${own} --data-dir ${own}/data --node server-${address.at(-1)} --bind ${address}`
      launch(process.execPath, cliPath, 'agent', ...flags.split(' '))
    }
    const identity = join(second.directory, 'agent', 'client', 'identity.json')
    await until('the joined host knows the new servers', async () => readFileSync(identity, 'utf8').includes(third.address), 120_000)
    await callsPassThrough(first, 'first')

    first.cutPower()
    await t.resolves(callsPassThrough(second, 'second'), 'calls pass without the first host')
    await until('an app can be shared', async () => (await second.run('share new --app 3000 --with acme')).code === 0, 120_000)
    await acme.must('import new@vendor --listen 9000')
    await t.resolves(
      until('acme calls it', async () => (await acme.call(9000)) === 'second', 120_000),
      'the partner has found another server',
    )
    await second.run('unshare new --with acme')
    t.equal(await acme.call(9000), '', 'a share can be revoked')
  })
})
