// Two hosts of `isthmus up --foreground`, each on a loopback address of its own: mistakes, restarts and removal. docs/first-share.md has the
// plain scenario, and scripts/systemd-hosts.sh runs it under systemd.
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { appendFileSync, chmodSync, cpSync, existsSync, readFileSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer, request as httpRequest, type IncomingMessage } from 'node:http'
import { dirname, join } from 'node:path'
import { json } from 'node:stream/consumers'
import t from 'tap'
import { accessors } from '../../src/cli/commands/up/host.ts'
import { connectError } from '../../src/cli/poll.ts'
import { decodeInvitation, encodeInvitation } from '../../src/wire/sharing/invitation.ts'
import { freePorts } from '../support/free-ports.ts'
import { needsLinux } from '../support/needs.ts'
import { cliPath, start, until } from '../support/processes.ts'
import { hostNamed, statusAt, stopHosts } from '../support/scenes/up-hosts.ts'
import { SteadyTraffic } from '../support/steady-traffic.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const refused = (stderr: RegExp) => ({ code: 1, stderr })
t.setTimeout(400_000)

await t.test('isthmus up', { skip: needsLinux('further loopback addresses') }, async t => {
  const [appPort, publicPort, port, closedPort] = (await freePorts(4)) as [number, number, number, number]
  const server = createServer((request, response) => request.resume().on('end', () => response.end('{}')))
  await once(server.listen(appPort, '127.0.0.1').unref(), 'listening')
  t.teardown(stopHosts)
  const app = `--app http://localhost:${appPort} --source-address 127.0.0.6`
  const link = join(temporaryDirectory('program'), 'isthmus.js')
  symlinkSync(cliPath, link)
  const [vendor, acme] = [hostNamed('vendor'), hostNamed('acme', link)]
  const file = join(temporaryDirectory('invitation'), 'acme.invite')
  const forged = (text: string, from: string | RegExp, to: string) =>
    encodeInvitation(btoa(atob(decodeInvitation(text).peeringToken).replace(from, to)), '2999-01-01T00:00:00Z')

  t.match((await vendor.up('--public', `127.0.0.1:${appPort}`)).log(), /EADDRINUSE.*--public/, 'a taken public port is refused')
  t.notOk(existsSync(vendor.directory), 'before anything is created')
  const starting = vendor.up('--public', `127.0.0.1:${publicPort}`)
  await until('the start has begun', async () => existsSync(vendor.directory))
  const expiring = await vendor.must('invite late --for 1s')
  t.match(expiring, `to 127.0.0.1:${publicPort}\n`, 'a command during the start waits for it')
  // As after the loss of a terminal under nohup. The remaining steps need the host.
  ;(await starting).child.kill('SIGHUP')
  const invitation = (await vendor.run('invite acme')).stdout

  writeFileSync(file, forged(invitation, `:${publicPort}`, `:${closedPort}`))
  t.match((await acme.up('--accept', file)).log(), /Cannot reach vendor at .* refused.*Nothing was installed/s, 'a wrong address is named')
  t.notOk(existsSync(acme.directory), 'and the first run is undone')
  writeFileSync(file, invitation)
  const acmeUp = await acme.up('--accept', file)
  t.match(acmeUp.log(), 'Connected to vendor.')

  await t.test('invitations', async t => {
    t.match(await vendor.run('invite Acme'), refused(/^Error inviting Acme: "Acme" is not a valid peer name; .* such as acme\n$/))
    await until('it has expired', async () => Date.now() > Date.parse(decodeInvitation(expiring).expiresAt))
    t.match(await acme.run('accept -', expiring), refused(/vendor belongs to a peer/), 'the name in it replaces no peer')
    t.match(await acme.run('accept - --name other --invited-as late', expiring), refused(/expired at/))
    t.match(
      await acme.run('accept - --name other --invited-as late', forged(expiring, '', '')),
      refused(/for a new one/),
      'the inviter enforces the expiry',
    )
    t.notMatch((await acme.run('peering list')).stdout, 'other', 'a refusal leaves no peering')
    t.match(await acme.run('accept - --renew', invitation), refused(/used already/))
    await acme.run('share secret --with web@former')
    t.match(await acme.run('accept -', forged(expiring, '"vendor"', '"former"')), refused(/former has shares/))
    t.match(await acme.run('accept -', decodeInvitation(expiring).peeringToken), refused(/isthmus peering establish/), 'a plain token')
    t.match(await acme.run('invite other'), refused(/up --public/), 'a host that only dials out cannot invite')
    t.match(await vendor.run('invite acme'), refused(/is a peer already.*--renew/))
    const renewal = await vendor.run('invite acme --renew')
    t.match(renewal.stdout, 'and run:\n  isthmus accept FILE --renew\n', 'a renewal names its own command first')
    t.match(await acme.run('accept - --renew', renewal.stdout), { code: 0, stdout: /^Connected/ })
  })

  await t.test('a refused share registers nothing', async t => {
    t.match(
      await vendor.run(`share api --app tcp://localhost:${closedPort} --source-address 127.0.0.6 --with acme`),
      refused(/Nothing listens at/),
    )
    t.match(await vendor.run(`share api ${app} --with acne`), refused(/no peer acne/))
    t.match(await vendor.run(`share mesh-gateway ${app} --with acme`), refused(/Choose another/))
    t.match(await vendor.run(`share api ${app.replace('http', 'tcp')} --with acme --path /v1`), refused(/tcp/))
    for (const list of ['catalog services', 'config list --kind service-defaults', 'acl token list'])
      t.notMatch((await vendor.run(list)).stdout, /\bapi\b/, list)
  })

  await t.test('an import before the share holds its port', async t => {
    t.match(await acme.run(`import api@vendor --listen ${appPort}`), refused(/EADDRINUSE/))
    await vendor.run(`share old ${app} --with web@acme`)
    await until('acme knows the share', async () => (await acme.run('import')).stdout.includes(' web '))
    t.match(await acme.run(`import api@vendor --listen ${port}`), refused(/cut them off.*import old@vendor --for web/s))
    await acme.run('import old@vendor --for web')
    t.match(await acme.run(`import api@vendor --listen ${port}`), { code: 0, stderr: /does not share api/ })
    t.equal(await connectError({ host: '127.0.0.1', port }), undefined, 'the port is open')
    t.match(await acme.run(`import old@vendor --listen ${port}`), refused(/leads to api@vendor already/))
    t.match(await vendor.run(`share api ${app} --with acme`), { code: 0, stdout: /host@acme/ })
    await until('the call passes', async () => (await statusAt(port)) === 200)
  })

  await t.test('side effects and mistakes are reported', async t => {
    await vendor.run('share apii --with acme')
    t.same((await vendor.run('status')).stdout.match(/\w+(?= for \S+: no such service)/g), ['apii'], 'a mistyped service')
    t.match(await vendor.run(`share old ${app.replace('http', 'tcp')} --with web@acme`), { code: 0, stderr: /has changed.* now tcp at/ })
    t.match((await acme.run(`import api@vendor --listen ${closedPort}`)).stdout, `- 127.0.0.1:${port} leads`, 'the closed port')
    await acme.run(`import api@vendor --listen ${port}`)
    await until('the call passes', async () => (await statusAt(port)) === 200)
  })

  await t.test('a repeated up changes nothing, and after an upgrade it fails no call', async t => {
    const before = vendor.pids()
    t.match((await vendor.up()).log(), 'vendor is up already. Partners reach it')
    t.same(vendor.pids(), before, 'the same processes run')
    writeFileSync(join(vendor.directory, 'agent.d', 'own.hcl'), 'node_meta {')
    t.match((await vendor.up()).log(), /own\.hcl.*Nothing was restarted/s, 'an invalid file is named')
    t.same(vendor.pids(), before, 'and stops no process')
    writeFileSync(join(vendor.directory, 'agent.d', 'own.hcl'), 'node_meta { rack = "r7" }')
    await vendor.up()
    t.match((await vendor.run('catalog nodes --detailed')).stdout, 'rack=r7', "the operator's own settings are applied")
    writeFileSync(join(vendor.directory, 'agent.d', 'own.yaml'), 'node_meta: { row: w3 }')
    await vendor.up()
    t.match((await vendor.run('catalog nodes --detailed')).stdout, 'row=w3', 'also those in YAML')
    const settings = join(vendor.directory, 'host.json')
    writeFileSync(settings, readFileSync(settings, 'utf8').replace('"program": "', '$&older'))
    const traffic = new SteadyTraffic(port, { keepAlive: 1, fresh: 0, isRight: ({ status }) => status === 200 })
    await vendor.up()
    await traffic.reached(traffic.done + 20)
    await traffic.end()
    t.same(
      vendor.pids().filter(pid => before.includes(pid)),
      [],
      'all processes are new',
    )
    t.same(traffic.failures, [], 'no call has failed')
  })

  await t.test('a reached connection limit is reported, and the advised command raises it without a restart', async t => {
    t.match(await vendor.run('up --max-connections 0'), refused(/from 1 to/), 'a limit of 0 is refused')
    const [, ...proxies] = vendor.pids()
    await vendor.up('--max-connections', '4')
    const holdCalls = async (count: number) => {
      const uploads = Array.from({ length: count }, () => httpRequest({ host: '127.0.0.1', port, method: 'POST', agent: false }))
      const statuses = uploads.map(each =>
        once(each, 'response').then(([response]) => (response as IncomingMessage).resume().statusCode, String),
      )
      for (const each of uploads) each.write('x')
      const end = () => {
        for (const each of uploads) each.end()
        return Promise.all(statuses)
      }
      return { end }
    }
    const advised = await until('status names the limit', async () => {
      const calls = await holdCalls(6)
      const { stdout } = await vendor.run('status')
      await calls.end()
      return /limit of 4 inbound connections in calls with acme.*?isthmus up (--max-connections \d+)/s.exec(stdout)?.[1]
    })
    await vendor.up(...advised.split(' '))
    await until('six calls pass at once', async () => {
      const calls = await holdCalls(6)
      await vendor.run('version')
      return (await calls.end()).every(status => status === 200)
    })
    await vendor.up('--no-max-connections')
    await until('the lower limit is no longer reported', async () => !(await vendor.must('status')).includes('its limit of'))
    t.same(vendor.pids().slice(1), proxies, 'the proxies have kept running')
  })

  await t.test('a release at another path is refused before anything changes', async t => {
    const other = temporaryDirectory('release')
    cpSync(dirname(cliPath), other, { recursive: true, filter: path => !/\/cache$|\.map$/.test(path) })
    appendFileSync(join(other, 'program', 'agent.cjs'), '//\n')
    const stored = () => ['host.json', 'agent/management-token'].map(name => readFileSync(join(vendor.directory, name), 'utf8'))
    const before = stored()
    for (const args of [['up', '--no-public'], ['replace-keys']]) {
      const command = start(process.execPath, [join(other, 'isthmus.js'), ...args], vendor.env)
      await once(command.child, 'close')
      t.match(command.log(), 'This host runs the release at', args.join(' '))
    }
    t.same(stored(), before, 'the settings and the token stay')
  })

  await t.test('up replaces a deleted token', async t => {
    t.match(await vendor.run(`acl token delete --accessor-id ${accessors.sidecars}`), { code: 0 })
    await vendor.up()
    t.match((await vendor.run(`acl token read --accessor-id ${accessors.sidecars}`)).stdout, /\bapi\b/, 'with the identities of the apps')
    t.match(await vendor.run(`acl token update --accessor-id ${accessors.sidecars} --service-identity host`), { code: 0 })
    await vendor.up()
    t.match((await vendor.run(`acl token read --accessor-id ${accessors.sidecars}`)).stdout, /\bapi\b/, 'a missing identity is added')
  })

  await t.test('down reports no success for a host that it cannot stop', async t => {
    for (const name of ['supervisor', 'control/socket']) rmSync(join(acme.directory, name))
    // As if it ran in another container.
    const lock = join(acme.directory, 'control/isthmus.lock')
    writeFileSync(lock, readFileSync(lock, 'utf8').replace('pid:[', 'other:['))
    t.match(await acme.run('down --purge --yes'), refused(/is in use by process \d+, so calls may pass/))
    t.match((await acme.up()).log(), 'is in use by another "isthmus up"', 'and a second supervisor is refused')
    t.ok(existsSync(join(acme.directory, 'host.json')), 'the data stays')
  })

  await t.test('after a kill, the same command line starts the host again', async t => {
    await acmeUp.stop('SIGKILL')
    // Kubernetes opens a volume to the pod's group at each mount.
    chmodSync(join(acme.directory, 'sidecars'), 0o2770)
    t.notMatch((await acme.up('--accept', file)).log(), 'invitation', 'the used invitation is ignored')
    await until('the call passes', async () => (await statusAt(port)) === 200)
  })

  await t.test('status warns if the supervisor could not start a process again', async t => {
    t.notMatch(await acme.must('status'), 'is gone')
    rmSync(link)
    t.match(await acme.must('status'), `${link} is gone`)
    symlinkSync(cliPath, link)
  })

  await t.test('--notify', async t => {
    const events: string[] = []
    let status = 404
    const receiver = createServer(async (request, response) => {
      events.push(((await json(request)) as { Event: string }).Event)
      response.writeHead(status).end()
    })
    const [hookPort] = await freePorts(1)
    await once(receiver.listen(hookPort, '127.0.0.1').unref(), 'listening')
    const mistake = (await acme.up('--notify', 'hooks.example/s3cret')).log()
    t.match(mistake, '--notify needs one http or https URL')
    const first = (await acme.up('--notify', `http://127.0.0.1:${hookPort}/s3cret`)).log()
    t.match(first, 'Warning: Notifications are not delivered: the receiver answers 404.', 'a new URL is tested')
    const isWarning = async () => (await acme.problems()).some(each => each.Kind === 'notify-failing')
    t.ok(await isWarning(), 'and its failure stays a warning')
    const shown = await Promise.all(['status', 'check', 'info', 'debug --output -'].map(async each => (await acme.run(each)).stdout))
    t.notMatch([mistake, first, acme.log(), ...shown].join(), 's3cret', 'no output has the URL')
    const holders = String(execFileSync('grep', ['-rl', 's3cret', acme.directory])).trim()
    t.strictSame([holders, statSync(holders).mode & 0o777], [join(acme.directory, 'agent', 'notify-url'), 0o600], 'one private file has')
    status = 200
    t.match((await acme.up('--notify-test')).log(), 'The webhook has accepted a test message.')
    t.strictSame([...new Set(events)], ['test'])
    await until('the warning has ended', async () => !(await isWarning()))
    await acme.up('--no-notify')
    t.notOk(existsSync(holders), '--no-notify deletes the URL')
  })

  await t.test('revoking and removing', async t => {
    t.match(await vendor.run('unshare old --with acme'), { code: 0, stdout: /web@acme/ }, 'a bare peer stands for all its callers')
    await vendor.run('remove-app old')
    t.notMatch(
      (await vendor.run(`acl token read --accessor-id ${accessors.sidecars}`)).stdout,
      /\bold\b/,
      'a removed app leaves no identity',
    )
    t.match(await acme.run('down --purge'), refused(/Nothing was changed/), 'a purge needs a confirmation')
    t.match(await vendor.run('down --purge', 'y\n'), { code: 0, stdout: /Offboarded acme\.\nOffboarded late\. It is not connected/ })
    t.notOk(existsSync(vendor.directory), 'the data is gone')
    await until('acme is told', async () => (await acme.run('peering list')).stdout.includes('TERMINATED'))
    t.equal(await connectError({ host: '127.0.0.1', port }), undefined, 'the port outlasts the partner')
    t.match(await acme.run('peering offboard --name vendor'), { code: 0 })
    t.equal(await connectError({ host: '127.0.0.1', port }), 'ECONNREFUSED', 'offboarding closes it')
  })
})
