// A vendor replaces its machine, as in docs/backup.md.
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { needsLinux } from '../support/needs.ts'
import { hostNamed, startPartnership, stopHosts } from '../support/scenes/up-hosts.ts'

t.setTimeout(600_000)

await t.test(
  'up moves a gateway that has missed the restore to the restored cluster',
  { skip: needsLinux('further loopback addresses'), timeout: 600_000 },
  async t => {
    t.teardown(stopHosts)
    const { vendor, acme, backups, publicPort, working } = await startPartnership()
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
  },
)
