// The check of a host's names asks the system's resolver, in namespaces with their own /etc.
import { spawnSync } from 'node:child_process'
import { chmodSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { NamesWatch } from '../../../src/proxy/capture/names-watch.ts'
import { type NamesFault, probe } from '../../../src/wire/dns/host-names.ts'
import { FakeClock } from '../../support/fake-clock.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

const skip = spawnSync('unshare', ['--net', '--mount', 'ip', 'link']).status !== 0 && 'needs namespaces'

function faultsWith(order: string, route: string, mode = 0o644): string {
  const cwd = temporaryDirectory('etc')
  writeFileSync(join(cwd, 'hosts'), `${probe.address} ${probe.name} # isthmus\n240.0.0.1 wiki.acme.example # isthmus\n`)
  chmodSync(join(cwd, 'hosts'), mode)
  writeFileSync(join(cwd, 'resolv.conf'), 'nameserver 127.0.0.1\n')
  writeFileSync(join(cwd, 'nsswitch.conf'), `hosts: ${order}\n`)
  const script = `
    import { createServer } from 'node:net'
    const { checkNames } = await import(process.argv[1])
    const { startZoneServer } = await import(process.argv[2])
    const zone = await startZoneServer(53)
    zone.records = Object.entries({ 'wiki.acme.example': '127.0.0.7', '${probe.name}': '${probe.address}' }).map(([name, data]) => ({ type: 'A', name, data }))
    createServer(socket => socket.end('isthmus\\n')).listen(80)
    const wanted = new Map([['wiki.acme.example', '240.0.0.1']])
    console.log((await checkNames({ dns: { host: '127.0.0.1', port: 53 }, isCaptured: true, wanted })).map(each => each.code).join())
    process.exit()`
  const prepare = `ip link set lo up; ip link add lan up type bridge; ip address add 10.0.0.1/24 dev lan; ip route add ${route}; mount -t tmpfs none /run
    for each in hosts resolv.conf nsswitch.conf; do f=$(realpath -m /etc/$each); mkdir -p "\${f%/*}"; [ -e "$f" ] || touch "$f"; mount --bind $each "$f"; done
    exec "$0" --input-type=module -e "$@"`
  const modules = ['../../../src/proxy/capture/names-check.js', '../../support/network/zone-server.js'].map(each =>
    import.meta.resolve(each),
  )
  const command = ['--net', '--mount', 'sh', '-ec', prepare, process.execPath, script, ...modules]
  const { stdout, stderr } = spawnSync('unshare', command, { cwd, encoding: 'utf8', env: { PATH: process.env['PATH'] } })
  return (stdout + stderr).trim()
}

t.test('the check finds what programs get', { skip }, async t => {
  const local = `local ${probe.address} dev lo`
  t.equal(faultsWith('files dns', local), '', 'the names work')
  t.equal(faultsWith('files dns', local, 0o600), 'hosts-private', 'only root can read the file')
  t.equal(faultsWith('dns files', local), 'diverted', 'DNS answers an imported name first')
  t.equal(faultsWith('files dns', 'default via 10.0.0.2'), 'routes-missing', 'without the routes, the probe does not take the default one')
})

t.test('a fault counts when the next check confirms it', async t => {
  const clock = new FakeClock()
  let found: NamesFault[] = [{ code: 'missing' }]
  const watch = new NamesWatch(async () => found, clock)
  t.teardown(() => watch.close())
  await clock.advance(5000)
  t.equal(watch.faults, undefined, 'not at first')
  await clock.advance(5000)
  t.strictSame(watch.faults, found, 'at the second check')
  found = []
  await clock.advance(5000)
  t.strictSame(watch.faults, [], 'one good check ends it')
})
