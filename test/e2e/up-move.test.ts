// Backups and restores of a host of `up`, as in docs/backup.md.
import { existsSync, readdirSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { needsLinux } from '../support/needs.ts'
import { hostNamed, startPartnership, stopHosts } from '../support/scenes/up-hosts.ts'
import { until } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

t.setTimeout(600_000)

const options = { skip: needsLinux('further loopback addresses'), timeout: 600_000 }

await t.test('a vendor with a partner', options, async t => {
  t.teardown(stopHosts)
  const { vendor, acme, backups, publicPort, share, working } = await startPartnership()

  await t.test('an offboarded partner returns by the advice of a restore', async t => {
    const before = join(temporaryDirectory('backup'), 'before.snap')
    await vendor.must(`snapshot save ${before}`)
    await vendor.must('peering offboard --name acme')
    await until('the peering is gone', async () => !(await vendor.must('peering list')).includes('acme'))
    t.match(await vendor.must(`snapshot restore ${before}`), /--with-deleted.*\n.*isthmus invite NAME --renew/)
    await vendor.must(`snapshot restore ${before} --with-deleted`)
    await vendor.up()
    await acme.must('accept - --renew', await vendor.must('invite acme --renew'))
    await share()
    await t.resolves(working())
  })

  await t.test('up moves a gateway that has missed the restore to the restored cluster', async t => {
    await acme.must('accept - --renew', await vendor.must('invite acme --renew'))
    await vendor.stop()
    const backup = join(backups, readdirSync(backups).sort().at(-1)!)

    const spare = hostNamed('vendor')
    await spare.up('--public', `127.0.0.1:${publicPort}`)
    const gateway = spare.pids()[1]!
    process.kill(gateway, 'SIGSTOP')
    const restored = await spare.run(`snapshot restore ${backup}`).finally(() => process.kill(gateway, 'SIGKILL'))
    t.match(restored.stdout + restored.stderr, 'Run there: isthmus up', 'the restore names the next step')
    t.match((await spare.up()).log(), 'vendor is up.')
    await t.resolves(working(), 'the partner needs no step')

    const pids = spare.pids()
    await spare.up()
    t.strictSame(spare.pids(), pids, 'a further run restarts nothing')
  })
})

await t.test('up keeps daily backups in its own directory, until it is told not to', options, async t => {
  t.teardown(stopHosts)
  const host = hostNamed('vendor')
  const directory = join(host.directory, 'agent', 'backups')
  await host.up('--public', `127.0.0.1:${(await freePorts(1))[0]}`)
  const file = await until('a backup exists', async () => readdirSync(directory).find(name => name.endsWith('.snap')))
  t.equal(statSync(directory).mode & 0o777, 0o700)
  await host.must('invite acme')
  t.match(
    (await host.problems()).map(each => each.Text).join(),
    'No backup is on record outside the data directory',
    'the host can still be lost',
  )
  t.match(await host.must(`snapshot restore ${join(directory, file)}`), 'Restored snapshot')

  await host.stop()
  rmSync(directory, { recursive: true })
  await host.up('--no-backup-dir')
  await host.stop()
  await host.up()
  await host.stop()
  t.notOk(existsSync(directory), 'later runs remember --no-backup-dir')
})
