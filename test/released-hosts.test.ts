// The hosts of `isthmus up` that a release has left (test/golden/released) start with this build, and serve as before. They have fixed
// addresses and ports, so each runs in a network namespace, on the day of the recording.
import { execFile, spawnSync } from 'node:child_process'
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { fakeClockLibrary, withFakeClock } from './support/fake-clock-library.ts'
import { missingFrom } from './support/missing-from.ts'
import { needsProgram } from './support/needs.ts'
import { cliPath, start, until } from './support/processes.ts'
import { temporaryDirectory } from './support/temporary-directory.ts'

const run = promisify(execFile)
const golden = 'test/golden/released'
const hasNamespaces = spawnSync('unshare', ['--net', 'ip', 'link', 'add', 'type', 'veth']).status === 0
const skip = (!hasNamespaces && 'needs network namespaces') || (!fakeClockLibrary && 'needs faketime') || needsProgram('curl')

t.setTimeout(400_000)

for (const release of readdirSync(golden).filter(each => existsSync(join(golden, each, 'up-hosts.tgz'))))
  t.test(`the hosts of ${release} keep their apps, ports and revocations`, { skip }, async t => {
    const directory = temporaryDirectory('released')
    await run('tar', ['-xzf', join(golden, release, 'up-hosts.tgz'), '-C', directory])
    const offset = Math.round((statSync(join(directory, 'status.json')).mtimeMs - Date.now()) / 1000) + 60
    const clock = withFakeClock({ FAKETIME: `${offset < 0 ? '' : '+'}${offset}` })

    // The app's process owns the namespace.
    const hostNamed = async (name: string) => {
      const script = `http.createServer((request, response) => response.end(
          request.url === '/v1/at' ? request.socket.localAddress : '${name} for ' + request.headers['x-isthmus-partner']))
        .listen(8080, '0.0.0.0', () => net.createServer().listen(8090, '127.0.0.1', () => console.log('listening')))`
      const app = start('unshare', ['--net', 'sh', '-c', 'ip link set lo up && exec "$0" -e "$1"', process.execPath, script])
      t.teardown(() => app.stop())
      await until('the app listens', async () => app.log().includes('listening'))
      const [enter, env] = [[`--net=/proc/${app.child.pid}/ns/net`], { ...clock, HOME: join(directory, name) }]
      const exec = async (...words: string[]) =>
        (await run('nsenter', [...enter, ...words], { env: { ...env, PATH: process.env['PATH'] } })).stdout
      return {
        pid: app.child.pid,
        shell: (line: string) => exec('sh', '-ec', line),
        isthmus: (line: string) => exec(process.execPath, cliPath, ...line.split(' ')),
        /** Returns all that the command prints, also if it fails. */
        output: (line: string) => exec('sh', '-c', `"$0" "$1" ${line} 2>&1 || echo failed`, process.execPath, cliPath),
        async start(line: string, ready: string) {
          const running = start('nsenter', [...enter, process.execPath, cliPath, ...line.split(' ')], env)
          t.teardown(() => running.stop())
          await until(ready, async () => running.log().includes(ready), 120_000)
        },
      }
    }
    const [vendor, acme] = await Promise.all([hostNamed('vendor'), hostNamed('acme')])
    await vendor.shell(`ip link add eth0 type veth peer name eth0 netns ${acme.pid}`)
    for (const [at, host] of [vendor, acme].entries()) {
      await host.shell(`ip address add 10.7.0.${at + 1}/24 dev eth0; ip link set eth0 up`)
    }
    await Promise.all([vendor.start('up --foreground', 'vendor is up'), acme.start('up --foreground', 'acme is up')])

    await until('acme calls', async () => (await acme.shell('curl -sm5 localhost:9000/v1')) === 'vendor for acme')
    await until('the vendor calls', async () => (await vendor.shell('curl -sm5 localhost:9000/')).startsWith('acme'))
    const status = JSON.parse(await vendor.isthmus('status --format json'))
    const recording = readFileSync(join(directory, 'status.json'), 'utf8')
    const recorded = JSON.parse(recording, (key, value) => (/^(Time|LastCall|Problems|Version)$/.test(key) ? undefined : value))
    t.strictSame(missingFrom(status, recorded, 'status'), [], 'the status has its former fields')
    t.match(await acme.shell('curl -si localhost:9000/admin'), /^HTTP\/1.1 403/, 'other paths stay closed')
    t.notMatch(await acme.shell('curl -sm5 localhost:9001/v1 || true'), 'vendor for', 'the revoked share stays revoked')
    await acme.isthmus('import api@vendor --listen 9000')
    const fromPage = await acme.shell('curl -s -d x -H "Origin: https://app.example" localhost:9000/v1')
    t.match(fromPage, /--allow-origin/, 'an existing port refuses web pages, also after a repeated import')
    t.match(await vendor.isthmus('status'), /api +http:\/\/(127.0.0.1|localhost):8080/, 'an existing app has its address')

    const dialledAt = (address: string) =>
      until(`the app is dialled at ${address}`, async () => (await acme.shell('curl -sm5 localhost:9000/v1/at')) === address)
    const namesRequireLocal = async () => (await vendor.output('check')).includes('Require local')
    await vendor.isthmus('share other --with acme')
    await dialledAt('10.7.0.1')
    t.ok(await until('check fails', namesRequireLocal), 'a stored share keeps its address, also after a write of the exports')
    t.match(await vendor.isthmus('share api --with acme'), 'dialled at 127.0.0.6', 'until it is repeated')
    await dialledAt('127.0.0.6')
    await until('check no longer names it', async () => !(await namesRequireLocal()))

    await vendor.isthmus('import db@acme --listen 10.7.0.1:9005')
    const session = acme.shell('curl -sm30 telnet://10.7.0.1:9005 < /dev/null || echo $?')
    await until('a network client connects', async () => (await vendor.shell('ss -Htn sport 9005')).includes('ESTAB'))
    await vendor.isthmus('import db@acme --listen 9005')
    t.notMatch(await session, '28', 'a port that moves to loopback drops its network clients before they time out')

    await t.test('on a Kubernetes node, a share of an app on loopback is refused', { skip: needsProgram('nft') }, async t => {
      await vendor.shell(`nft 'add table ip node; add chain ip node input { type filter hook input priority 0; }
        add rule ip node input ip saddr != 127.0.0.0/8 ip daddr 127.0.0.0/8 drop'`)
      await vendor.start('sidecar --as plain --port 8090', 'is running')
      t.match(await vendor.output('share plain --with acme'), /Nothing was changed.*firewall drops.*--source-address 127.0.0.6.*failed/s)
    })
  })
