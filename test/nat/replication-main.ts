/** Runs in a network of its own (replication.test.ts), and prints what it has seen. Only the two hosts of `up` have the fast clock. */
import { execFile } from 'node:child_process'
import { appendFileSync, chmodSync, chownSync, mkdirSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { promisify } from 'node:util'
import { fakeClockLibrary } from '../support/fake-clock-library.ts'
import { cliPath, start, until } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { Namespace } from './site.ts'

process.stdin.once('end', () => process.exit(1)).resume()
const directory = temporaryDirectory('replication')
chmodSync(directory, 0o711)
process.chdir(directory)

const networks = { vendor: await Namespace.make(), router: await Namespace.make(), acme: await Namespace.make() }
type Host = 'vendor' | 'acme'
networks.router.sh(`
  ip link add wan type veth peer name eth0 netns ${networks.vendor.pid}; ip link add lan type veth peer name eth0 netns ${networks.acme.pid}
  ip address add 198.51.100.1/24 dev wan; ip address add 10.2.0.1/24 dev lan; ip link set wan up; ip link set lan up
  nft 'add table ip site; add chain ip site nat { type nat hook postrouting priority 100; }; add rule ip site nat oifname wan masquerade'
  sysctl -qw net.ipv4.ip_forward=1`)
networks.vendor.sh('ip address add 198.51.100.10/24 dev eth0; ip link set eth0 up')
networks.acme.sh('ip address add 10.2.0.2/24 dev eth0; ip link set eth0 up; ip route add default via 10.2.0.1')

function setClock(hours: number): void {
  writeFileSync('next-clock', `+${hours}h`)
  renameSync('next-clock', 'clock')
}

const clock = { FAKETIME_TIMESTAMP_FILE: join(directory, 'clock'), FAKETIME_CACHE_DURATION: '1', FAKETIME_DONT_FAKE_MONOTONIC: '1' }
const envOf = (host: Host) => ({ HOME: join(directory, host), LD_PRELOAD: fakeClockLibrary!, ...clock })
const inside = (host: Host) => ['-t', networks[host].pid, '-n']
const isthmus = (host: Host, words: string) => [...inside(host), process.execPath, cliPath, ...words.split(' ')]
/** PostgreSQL refuses to run as root. */
const postgres = (host: Host, words: string) => [...inside(host), '-S', '65534', '-G', '65534', ...words.split(' ')]
const run = async (args: string[], env = {}) =>
  (await promisify(execFile)('nsenter', args, { env: { ...process.env, ...env } })).stdout.trim()
const sql = (host: Host, query: string) => run([...postgres(host, 'psql -XAt -h 127.0.0.1 -U app postgres -c'), query])

async function up(host: Host, flags: string, file: string): Promise<void> {
  mkdirSync(host, { mode: 0o700 })
  writeFileSync(`${host}.yaml`, file)
  const running = start(
    'nsenter',
    isthmus(host, `up --foreground --name ${host} --apply ${host}.yaml --metrics 127.0.0.1:9102 ${flags}`),
    envOf(host),
  )
  await until(`${host} is up`, async () => running.log().includes(' is up') || Promise.reject(new Error(running.log())), 200_000)
}

/** Returns the hours that the certificate of each proxy has left. */
async function hoursLeft(host: Host): Promise<number[]> {
  const metrics = await run([...inside(host), 'curl', '-sf', '--noproxy', '*', 'http://127.0.0.1:9102/metrics'])
  return [...metrics.matchAll(/^isthmus_proxy_leaf_expiry_seconds\S* (\S+)/gm)].map(([, seconds]) => Number(seconds) / 3600)
}

const bothHave = (what: string, holds: (hours: number) => boolean) =>
  until(
    what,
    async () => [await hoursLeft('vendor'), await hoursLeft('acme')].every(each => each.length > 1 && each.every(holds)),
    200_000,
    1000,
  )

mkdirSync('pg')
chownSync('pg', 65_534, 65_534)
const serve = (host: Host) =>
  start('nsenter', postgres(host, `postgres -D pg/${host} -h 127.0.0.1 -c unix_socket_directories= -c fsync=off`))
await run(postgres('acme', 'initdb -D pg/acme -U app -A trust --no-sync'))
appendFileSync('pg/acme/pg_hba.conf', 'host replication app 10.2.0.2/32 trust\n')
serve('acme')
setClock(0)
await up('vendor', '--public 198.51.100.10:8443', 'imports: [{service: db@acme, listen: 6432}]')
writeFileSync('invitation', await run(isthmus('vendor', 'invite acme'), envOf('vendor')))
await up('acme', '--accept invitation', 'apps: [{name: db, app: "tcp://127.0.0.1:5432", shares: [{with: [vendor]}]}]')
await until('the primary accepts writes', () => sql('acme', 'create table hours (hour int)'))
await until('the standby has a copy', () => run(postgres('vendor', 'pg_basebackup -D pg/vendor -R -N -c fast -h 127.0.0.1 -p 6432 -U app')))
serve('vendor')
const sender = () => sql('acme', "select pid from pg_stat_replication where state = 'streaming' and application_name = 'walreceiver'")
const firstSender = await until('the standby streams', async () => (await sender()) || undefined)
if (/reverse/.test(await run(isthmus('vendor', 'peering read --name acme --format json'), envOf('vendor'))))
  console.log('the vendor calls over reverse sessions')

// Certificates last 72 hours, and are renewed by hour 65. The last step passes the expiry of the second ones.
for (const [hour, isRenewalDue] of [
  [68, true],
  [136, true],
  [160, false],
] as const) {
  setClock(hour)
  // The processes read the clock's file once a second.
  await delay(2000)
  await bothHave(`the certificates of hour ${hour}`, left => left > (isRenewalDue ? 70 : 0))
  // Proofs cannot be observed from here. One takes two checks of a second each, and an expired connection closes within one.
  await delay(5000)
  await sql('acme', `insert into hours values (${hour})`)
  await until('the row is replicated', async () => (await sql('vendor', 'select max(hour) from hours')) === String(hour))
  console.log(`hour ${hour}: replicated on ${(await sender()) === firstSender ? 'the first' : 'another'} connection`)
}
process.exit(0)
