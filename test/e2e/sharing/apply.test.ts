// A customer's host follows a file, and its vendor applies one by command. The vendor then moves its public address.
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Host } from '../../../src/cli/commands/up/host.ts'
import type { ShareRow } from '../../../src/wire/sharing/shares.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLinux } from '../../support/needs.ts'
import { until } from '../../support/processes.ts'
import { hostNamed, startApp, statusAt, stopHosts } from '../../support/scenes/up-hosts.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.setTimeout(400_000)

await t.test('isthmus apply', { skip: needsLinux('further loopback addresses') }, async t => {
  t.teardown(stopHosts)
  const [publicPort, nextPort, port] = (await freePorts(3)) as [number, number, number]
  const [vendor, acme, directory, app] = [hostNamed('vendor'), hostNamed('acme'), temporaryDirectory('apply'), await startApp('hook')]
  const written = (name: string, text: string) => (writeFileSync(join(directory, name), text), join(directory, name))
  const list = (terms: string) =>
    written('acme.yaml', `apps: [{ name: hook, app: "${app.flags.split(' ')[1]}", source-address: 127.0.0.6, shares: [{ ${terms} }] }]`)
  const shares = async () => JSON.parse(await acme.must('share --format json')) as ShareRow[]
  const answers = (status: number, path: string) => until(`${path} gets ${status}`, async () => (await statusAt(port, path)) === status)
  const problem = (pattern: RegExp) =>
    until(`status says ${pattern}`, async () => (await acme.problems()).find(each => pattern.test(`${each.Text} ${each.Advice}`)))
  const imports = written('vendor.yaml', `imports: [{ service: hook@acme, listen: ${port} }]`)
  const file = list('with: vendor, path: [/a, /a/, /e/], method: [get, post], for: 1h, rate: 30000/m, concurrency: 9')

  await vendor.up('--public', `127.0.0.1:${publicPort}`)
  t.match(await vendor.run(`apply ${imports}`), { code: 0, stderr: /no partner acme/ }, 'a missing partner only warns')
  app.stop()
  const flags = ['--accept', written('invitation', await vendor.must('invite acme')), '--apply', file]
  await acme.up(...flags)
  const [first] = await shares()
  t.match(first, { Service: 'hook', State: 'active', RequestsPerSecond: 500 }, 'an app is shared before it has started')
  await problem(/hook is critical/)
  t.match(await acme.run(`apply ${file}`), { code: 0, stderr: /Warning: .*hook is critical/ }, 'an unchanged app that is down is named')
  await app.start()
  t.notMatch((await acme.run(`apply ${file}`)).stderr, 'differ', 'the stored terms are the listed ones')
  t.match(await vendor.must(`apply ${imports} --dry-run`), /leads to hook@acme.*Dry run/s)
  t.equal(await statusAt(port), 0, 'a dry run opens nothing')
  await vendor.must(`apply ${imports}`)
  await answers(200, '/a')
  t.match(await vendor.run(`apply ${imports}`), { stdout: 'Nothing was changed.\n', stderr: /^$/ })

  await t.test('listed terms replace the stored ones', async t => {
    list('with: vendor, path: /, except: [/b/, /c], for: 1h')
    await answers(403, '/b')
    await answers(200, '/d')
    list('with: vendor, path: /b, for: 1h')
    await answers(403, '/a')
    await answers(200, '/b')
    t.match((await shares())[0], { Limits: /^$/, ExpiresAt: first!.ExpiresAt }, 'and the expiry is not extended')
    t.match(await acme.run(`apply ${imports}`), { code: 1, stderr: /follows .*acme\.yaml/ }, 'a host has one file')
  })

  await t.test('terms that a command has changed are a problem in the API', async t => {
    t.match(await acme.run('share hook --with vendor --path /d'), { stderr: /lists this share/ })
    const client = new Host(acme.directory).client()
    const differing = async () =>
      (await client.json('GET', '/v1/isthmus/status')).Partners[0]!.Problems.find(each => each.Kind === 'file-differs')
    t.match(await until('the difference is reported', differing), { Peer: 'vendor', Text: /terms of hook for host@vendor differ/ })
  })

  await t.test('up has its own exit code if only an item fails', async t => {
    const former = readFileSync(file, 'utf8')
    writeFileSync(file, `${former}\nimports: [{ service: db@vendor, listen: ${publicPort} }]`)
    const up = await acme.up()
    await until('it exits', async () => up.child.exitCode !== null)
    t.match({ code: up.child.exitCode, log: up.log() }, { code: 75, log: /db@vendor is not applied/ })
    writeFileSync(file, former)
    await acme.must(`apply ${file}`)
  })

  await t.test('a directory has a file for each partner', async t => {
    const folder = temporaryDirectory('partners')
    const put = (name: string, text: string) => writeFileSync(join(folder, name), text)
    const callers = async () => (JSON.parse(await vendor.must('share web --format json')) as ShareRow[]).map(each => each.Caller)
    put('app.yaml', `apps: [{ name: web, app: "${app.flags.split(' ')[1]}", source-address: 127.0.0.6, shares: [] }]`)
    put('a.yaml', 'apps: [{ name: web, shares: [{ with: a@acme, path: /a, members: web-0 }] }]')
    put('b.yaml', 'apps: [{ name: web, shares: [{ with: b@acme }] }]\nimports: [{ service: db@acme, for: [x, y], host: db.acme.example }]')
    put('imports.yaml', readFileSync(imports, 'utf8'))
    t.match(await vendor.run(`apply ${folder}`), { code: 0, stdout: /x may call db@acme/, stderr: /replaces .*vendor\.yaml/ })
    t.same(await callers(), ['a', 'b'], 'several files list shares of one app')
    t.match(await vendor.must('audit service-intentions web'), /applying ".*\/b\.yaml"/, 'the audit log names the file')
    t.match(await vendor.run(`apply ${folder}`), { stdout: 'Nothing was changed.\n', stderr: /^(?!.*(?:differ|ended))/s })

    put('a.yaml', 'apps: [{ name: web, shares: [{ with: a@acme, path: /a }] }]')
    t.match(await vendor.must(`apply ${folder}`), /^- .*web-0/m, 'a member that leaves its file is withdrawn')
    put('c.yaml', 'apps:\n  - name: web\n    shares:\n      - with: a@acme')
    t.match(await vendor.run(`apply ${folder}`), { code: 1, stderr: /a\.yaml:1 and .*c\.yaml:4 both list web for a@acme/ })
    rmSync(join(folder, 'c.yaml'))
    rmSync(join(folder, 'b.yaml'))
    rmSync(join(folder, 'app.yaml'))
    put('a.yaml', 'apps: [')
    t.match(await vendor.run(`apply ${folder}`), {
      code: 1,
      stdout: /- .*y may call db@acme/,
      stderr: /No file lists the address.*a\.yaml:1/s,
    })
    t.same(await callers(), ['a'], 'a broken file keeps its share, and a deleted one loses it')
    await vendor.must(`apply ${imports}`)
  })

  await t.test('listen: auto', async t => {
    const choose = async (target: string) => Number(/:(\d+) leads/.exec(await vendor.must(`import ${target} --listen auto --dry-run`))![1])
    await vendor.must('invite globex')
    const given = await choose('db@globex')
    await vendor.must(`import db@globex --listen ${vendor.address}:${given}`)
    await vendor.must('peering offboard --name globex')
    await until('the name is free', async () => (await vendor.run('invite globex')).code === 0)
    t.not(await choose('db@globex'), given, 'a new partner does not get the port of a former one, even under its name')

    const items = ['a', 'b'].map(name => `{ service: ${name}@globex, listen: "${vendor.address}:auto" }`)
    const auto = written('auto.yaml', `imports: [{ service: hook@acme, listen: ${port} }, ${items.join()}]`)
    t.equal(new Set((await vendor.must(`apply ${auto}`)).match(/\d+ leads/g)).size, 2, 'each item of a file gets a port')
    t.equal(await vendor.must(`apply ${auto}`), 'Nothing was changed.\n', 'and keeps it')
    await vendor.must(`apply ${imports}`)
    await vendor.must('peering offboard --name globex')
  })

  await t.test('an app does not move on the terms of a command', async t => {
    const at = (url: string) =>
      written(
        'move.yaml',
        `apps: [{ name: api, app: "${url}", source-address: 127.0.0.6, shares: [{ with: [a@acme, b@acme], path: /a }] }]\n${readFileSync(imports, 'utf8')}`,
      )
    await vendor.must(`apply ${at(app.flags.split(' ')[1]!)}`)
    await vendor.must('share api --with a@acme,b@acme --replace')
    t.match(await vendor.run(`apply ${at(`http://127.0.0.1:${nextPort}`)}`), { code: 1, stderr: /Change the shares first/ })
    await vendor.must('unshare api --with a@acme,b@acme')
    const moved = (await startApp('moved')).flags.split(' ')[1]!
    const { stderr } = await vendor.run(`apply ${at(moved)}`)
    await vendor.must(/run: isthmus (.*)/.exec(stderr)![1]!)
    t.match(await vendor.must('status'), moved, 'a share that is restored leads to the listed address')
    await vendor.must(`apply ${imports}`)
  })

  await t.test('a caller that leaves the file falls under its wildcard', async t => {
    await acme.must(`apply ${list('with: [vendor, "*@vendor"], path: /b')}`)
    await acme.must(`apply ${list('with: "*@vendor", path: /b')}`)
    t.same(
      (await shares()).map(each => each.Caller),
      ['*'],
    )
    await acme.must(`apply ${list('with: vendor, path: /b')}`)
    await answers(200, '/b')
  })

  await t.test('a missing file keeps the last state', async t => {
    rmSync(file)
    await problem(/cannot be read/)
    t.match(await acme.run('check'), { code: 1, stdout: /failed .*cannot be read/ })
    t.equal(await statusAt(port, '/b'), 200)
  })

  await t.test('a revoked share stays revoked', async t => {
    await acme.must('unshare hook --with vendor')
    await acme.stop()
    list('with: [vendor, web@vendor], path: /c')
    await acme.up(...flags)
    t.same(await shares(), [], 'after a restart, with other terms, and for another caller of the partner')
    await acme.must((await problem(/hook for host@vendor, which has ended/)).Advice.split('run: isthmus ')[1]!)
    await answers(200, '/c')
    t.equal(await statusAt(port, '/b'), 403, 'the advised command restores it on the listed terms')
  })

  await t.test('a connected partner follows the public address', async t => {
    t.match((await vendor.up('--public', `127.0.0.1:${nextPort}`)).log(), 'vendor is up.')
    await answers(200, '/c')
  })

  await t.test('only what the file has listed is withdrawn', async t => {
    await acme.must('share hook --with own@vendor')
    written('acme.yaml', 'apps: []')
    await answers(403, '/c')
    t.same(
      (await shares()).map(each => each.Caller),
      ['own'],
    )
    await vendor.must('unimport hook@acme')
    const closed = await vendor.run(`apply ${imports}`)
    t.match(closed, { code: 0, stderr: /stays closed/ })
    t.match(
      await vendor.must(/run: isthmus (.*)/.exec(closed.stderr)![1]!),
      `${port} leads to hook@acme`,
      'the advised command opens the port again',
    )
    await vendor.must(`apply ${written('vendor.yaml', 'imports: []')}`)
    t.equal(await statusAt(port), 0, 'the port is closed')
  })
})
