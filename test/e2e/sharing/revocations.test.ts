// The files of two hosts open nothing that was revoked, whichever host lists it, and also after a restore. OLDER_BIN: an earlier release.
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import type { ShareRow } from '../../../src/wire/sharing/shares.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLinux } from '../../support/needs.ts'
import { cliPath, until } from '../../support/processes.ts'
import { hostNamed, stopHosts } from '../../support/scenes/up-hosts.ts'
import { needsMachines, startMachine, stopMachines } from '../../support/scenes/up-machines.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.setTimeout(600_000)

interface Host {
  must(line: string): Promise<string>
}

const sharesOf = async (host: Host) => JSON.parse(await host.must('share --format json')) as ShareRow[]
const openAt = async (host: Host) => (await sharesOf(host)).flatMap(each => (each.State === 'active' ? `${each.Caller}@${each.Peer}` : []))
const opens = (host: Host, caller: string) => until(`${caller} is open`, async () => (await openAt(host)).includes(caller), 60_000)
const says = (host: Host, pattern: RegExp) => until(`status says ${pattern}`, async () => pattern.test(await host.must('status')), 60_000)

function directoryOfFiles(app = 'app: "http://localhost:3000", ') {
  const path = temporaryDirectory('access')
  writeFileSync(join(path, 'api.yaml'), `apps: [{ name: api, ${app}shares: [] }]`)
  return {
    path,
    list: (name: string, terms: string) => writeFileSync(join(path, `${name}.yaml`), `apps: [{ name: api, shares: [{ ${terms} }] }]`),
    remove: (name: string) => rmSync(join(path, `${name}.yaml`)),
  }
}

await t.test('two hosts that follow their files', { skip: needsMachines(), timeout: 500_000 }, async t => {
  t.teardown(stopMachines)
  const [first, second] = [await startMachine('first', '10.0.0.1'), await startMachine('second', '10.0.0.2')]
  const [files, secondFiles] = [directoryOfFiles(), directoryOfFiles()]
  const backup = join(temporaryDirectory('backup'), 'backup.tgz')
  const upFirst = () => first.up('--name', 'vendor', '--public', '10.0.0.1:8443', '--apply', files.path)
  const supervisor = await upFirst()
  for (const name of ['acme', 'globex', 'initech', 'umbrella', 'hooli']) await first.must(`invite ${name}`)
  await first.must(`snapshot save ${backup}`)

  files.list('acme', 'with: acme')
  await opens(first, 'host@acme')
  t.match(await first.run('unshare api --with acme'), { stderr: /acme\.yaml lists/ }, 'unshare names the file that lists the share')
  files.remove('acme')
  await first.must(`apply ${files.path}`)
  const joinFile = await first.saved('join-token create --host second')
  const secondSupervisor = await second.up('--join', joinFile, '--public', '10.0.0.2:8443', '--apply', secondFiles.path)

  await t.test('a revoked share stays closed on a host that has never listed it', async t => {
    secondFiles.list('acme', 'with: [acme, job@acme]')
    await says(first, /job@acme, which has ended and stays closed/)
    t.same(await openAt(first), [], 'also for another caller of the partner')
    secondFiles.remove('acme')
  })

  await t.test('a value of for counts from when any host first applied it', async t => {
    const endWith = async (host: Host, directory: typeof files, ttl: string) => {
      directory.list('globex', `with: globex, for: ${ttl}`)
      await host.must(`apply ${directory.path}`)
      return Date.parse((await sharesOf(first)).find(each => each.Peer === 'globex')!.ExpiresAt)
    }
    const endMs = await endWith(second, secondFiles, '1h')
    t.ok((await endWith(second, secondFiles, '2h')) > endMs + 3_500_000, 'a new value counts from now')
    await until('the value would end later if it counted from now', async () => Date.now() + 3_600_000 > endMs + 10_000)
    t.ok((await endWith(first, files, '1h')) < endMs + 5000, 'and a returning one from then')
  })

  await t.test('a renewal by command lasts until the value changes', async t => {
    const endWith = async (ttl: string) => {
      files.list('umbrella', `with: umbrella, for: ${ttl}`)
      await first.must(`apply ${files.path}`)
      return Date.parse((await sharesOf(first)).find(each => each.Peer === 'umbrella')!.ExpiresAt)
    }
    const endMs = await endWith('1h')
    await first.must('share api --with umbrella --for 7d')
    t.ok((await endWith('1h')) > endMs + 86_400_000, 'the same value keeps it')
    await endWith('2h')
    t.ok((await endWith('1h')) < endMs + 5000, 'a returning value has its own end again')
    files.remove('umbrella')
  })

  await t.test('a deleted file can be revoked before a revert brings it back', async t => {
    files.list('hooli', 'with: hooli')
    await opens(first, 'host@hooli')
    files.remove('hooli')
    await first.must(`apply ${files.path}`)
    t.match(await first.must('unshare api --with hooli'), /no file opens api for host@hooli again/)
    files.list('hooli', 'with: hooli')
    await t.resolves(says(first, /host@hooli, which has ended and stays closed/))
    files.remove('hooli')
  })

  await t.test('a host that drops only its port leaves the import to the other', async t => {
    const listImport = (directory: typeof files, terms: string) =>
      writeFileSync(join(directory.path, 'db.yaml'), `imports: [{ service: db@globex, for: host${terms} }]`)
    const hasPort = async () => (await second.must('status')).includes('15432 on second')
    listImport(files, ', listen: 15433')
    listImport(secondFiles, ', listen: 15432')
    await first.must(`apply ${files.path}`)
    await until('the second host has its port', hasPort, 60_000)
    listImport(files, '')
    await first.must(`apply ${files.path}`)
    await t.resolves(until('the second host has its port again', hasPort, 60_000))
    for (const each of [files, secondFiles]) each.remove('db')
  })

  await t.test("one host's withdrawal is no revocation for the other", async t => {
    files.remove('globex')
    const { stderr } = await first.run(`apply ${files.path}`)
    // Either the command or the follower has withdrawn it.
    await until('the first host warns', async () => (stderr + supervisor.log()).includes('files on second still list api for host@globex'))
    await t.resolves(opens(first, 'host@globex'), 'the second host opens it again')
    await t.resolves(says(first, /has left the files on vendor, but stays open, because those on second list it/), 'and status says why')
  })

  await t.test('an item that only one host has withdrawn can be revoked', async t => {
    files.list('globex', 'with: globex, for: 2h')
    await first.must(`apply ${files.path}`)
    await secondSupervisor.stop()
    files.remove('globex')
    // These commands fail, because the proxies of the stopped host confirm nothing.
    await first.run(`apply ${files.path}`)
    t.match(await first.run('unshare api --with globex'), { stdout: /no file opens api for host@globex again/ })
    await first.run('evict second')
  })

  await t.test('a restore keeps the revocations, and the files are applied again', async t => {
    files.list('initech', 'with: initech')
    files.list('umbrella', 'with: umbrella')
    await Promise.all([opens(first, 'host@initech'), opens(first, 'host@umbrella')])
    await first.must('unshare api --with initech')
    const { code, stdout, stderr } = await first.run(`snapshot restore ${backup}`)
    t.equal(code, 0, stderr)
    t.notMatch(stdout + stderr, /Open again.*initech/, 'the report does not list the revoked share')
    await opens(first, 'host@umbrella')
    t.same(await openAt(first), ['host@umbrella'], 'which stays closed')
  })

  await t.test('an emptied host reports what its files will open', async t => {
    await supervisor.stop()
    rmSync(first.directory, { recursive: true })
    await upFirst()
    const { stdout, stderr } = await first.run(`snapshot restore ${backup}`)
    t.match(stdout + stderr, /Open again: host@initech may call api, because .*initech\.yaml lists it/)
  })
})

await t.test('a single file', { skip: needsLinux('further loopback addresses') }, async t => {
  t.teardown(stopHosts)
  const [host, file] = [hostNamed('vendor'), join(temporaryDirectory('access'), 'access.yaml')]
  const apply = (text: string) => (writeFileSync(file, text), host.run(`apply ${file}`))
  const items = 'apps: [{ name: api, shares: [{ with: acme }] }]\nimports: [{ service: db@acme, for: web }]'
  await host.up('--public', `127.0.0.1:${(await freePorts(1))[0]}`)
  await host.must('invite acme')
  for (const line of ['share api --with acme', 'import db@acme --for web', 'unshare api --with acme', 'unimport db@acme'])
    await host.must(line)
  t.equal((await apply(items)).stderr.match(/stays closed/g)?.length, 2, 'opens nothing that was revoked before it listed it')
  await apply('apps: []')
  t.equal((await apply(items)).stderr.match(/stays closed/g)?.length, 2, 'nor after it has left the file and returned')
  t.same(await openAt(host), [], 'no share is open')
})

const released = process.env['OLDER_BIN']

await t.test(
  'an upgrade reopens no revoked share',
  { skip: !released && 'set OLDER_BIN to the program of an earlier release' },
  async t => {
    t.teardown(stopHosts)
    const [host, files, [port]] = [hostNamed('vendor', released), directoryOfFiles(''), await freePorts(1)]
    const backup = join(temporaryDirectory('backup'), 'backup.tgz')
    const peers = ['revoked', 'departed', 'expired', 'open']
    await host.up('--public', `127.0.0.1:${port}`, '--apply', files.path)
    for (const name of peers) await host.must(`invite ${name}`)
    await host.must(`snapshot save ${backup}`)
    for (const name of peers) files.list(name, `with: ${name}${name === 'expired' ? ', for: 2s' : ''}`)
    await host.must(`apply ${files.path}`)
    await host.must('unshare api --with revoked,departed')
    files.remove('departed')
    await host.must(`apply ${files.path}`)
    await says(host, /host@expired, which has ended/)
    await host.stop()

    host.install(cliPath)
    await host.up()
    for (const name of peers) files.list(name, `with: [${name}, job@${name}]`)
    await host.must(`apply ${files.path}`)
    t.same(await openAt(host), ['host@open', 'job@open'], 'keeps closed what that release has revoked or let expire')
    await host.must(`snapshot restore ${backup}`)
    await host.must(`apply ${files.path}`)
    t.same(await openAt(host), ['host@open', 'job@open'], 'also after the restore of a backup from before')
  },
)
