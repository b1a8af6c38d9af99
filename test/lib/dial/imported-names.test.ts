// A peer's gateway is dialled at its real address, although `up --dns` has given its name a virtual one.
import { spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

const skip = spawnSync('unshare', ['--net', '--mount', 'ip', 'link']).status !== 0 && 'needs namespaces'

t.test('only connections to peers ignore the imported names', { skip }, async t => {
  const cwd = temporaryDirectory('etc')
  writeFileSync(join(cwd, 'hosts'), '240.0.0.1 mesh.vendor.example # isthmus\n240.0.0.2 gateway.own.example\n')
  writeFileSync(join(cwd, 'resolv.conf'), 'nameserver 127.0.0.1\n')
  const script = `
    import { createServer } from 'node:net'
    const { dialTcp } = await import(process.argv[1])
    const { startZoneServer } = await import(process.argv[2])
    const zone = await startZoneServer(53)
    zone.records = ['mesh.vendor.example', 'gateway.own.example'].map(name => ({ type: 'A', name, data: '127.0.0.7' }))
    createServer().listen(8443)
    for (const [address, leavesCluster] of [['mesh.vendor.example', true], ['mesh.vendor.example', false], ['gateway.own.example', true]])
      console.log((await dialTcp({ address, port: 8443, leavesCluster }, 30_000)).stream?.remoteAddress)
    process.exit()`
  const prepare = `ip link set lo up; ip address add 240.0.0.0/24 dev lo; mount -t tmpfs none /run
    for each in hosts resolv.conf; do f=$(realpath -m /etc/$each); mkdir -p "\${f%/*}"; [ -e "$f" ] || touch "$f"; mount --bind $each "$f"; done
    exec "$0" --input-type=module -e "$@"`
  const modules = [
    new URL('../../../src/lib/dial/connect.ts', import.meta.url).href,
    new URL('../../support/network/zone-server.ts', import.meta.url).href,
  ]
  const command = ['--net', '--mount', 'sh', '-ec', prepare, process.execPath, script, ...modules]
  const { stdout, stderr } = spawnSync('unshare', command, { cwd, encoding: 'utf8', env: { PATH: process.env['PATH'] } })
  const [peer, app, listed] = stdout.split('\n')
  t.equal(peer, '127.0.0.7', `a peer's name is looked up in DNS${stderr}`)
  t.equal(app, '240.0.0.1', 'any other connection stays in the mesh')
  t.equal(listed, '240.0.0.2', "the operator's own line in /etc/hosts still applies to a peer")
})
