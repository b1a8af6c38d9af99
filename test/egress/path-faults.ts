/**
 * East calls west through a router that has one fault after another. Runs in its own network (path-faults.test.ts), which is that of west, and prints as
 * JSON what `check` and `why --live` say in east.
 */
import { execSync } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer as createHttpServer } from 'node:http'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { createServer as createTlsServer } from 'node:tls'
import { Namespace } from '../nat/site.ts'
import { Network } from '../servers/network.ts'
import { cliPath, start, until } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

export interface Diagnosis {
  /** The lines of `check` about the peer and the traffic that are not ok. */
  check: { State: string; Text: string }[]
  live: { verdict: string; code?: string }
}

const [west] = new Network().own
const directory = temporaryDirectory('faults')
const [router, east] = [await Namespace.make(), await Namespace.make()]
execSync(`ip link add wan up master hosts type veth peer name west netns ${router.pid}`)
router.sh(`ip link add east up type veth peer name eth0 netns ${east.pid}; ip link set west up; sysctl -qw net.ipv4.ip_forward=1`)
router.sh('ip address add 10.0.0.254/24 dev west; ip address add 10.1.0.1/24 dev east')
east.sh('ip address add 10.1.0.2/24 dev eth0; ip link set eth0 up; ip route add 10.0.0.0/24 via 10.1.0.1')
execSync('ip route add 10.1.0.0/24 via 10.0.0.254')

type Side = 'east' | 'west'
const run = (side: Side, words: string) =>
  start('nsenter', ['-t', side === 'east' ? east.pid : String(process.pid), '-n', process.execPath, cliPath, ...words.split(' ')], {
    HOME: join(directory, side),
  })
async function cli(side: Side, words: string): Promise<string> {
  const { child } = run(side, words)
  let printed = ''
  child.stdout!.on('data', (chunk: Buffer) => (printed += chunk.toString()))
  await once(child, 'close')
  return printed
}
const ready = (side: Side, words: string) => {
  const running = run(side, words)
  return until(`isthmus ${words} runs`, async () => running.log().includes('is running'), 60_000)
}

for (const [side, address] of [
  ['west', west],
  ['east', '10.1.0.2'],
] as const) {
  run(side, `agent --hcl secure=false --datacenter ${side} --bind ${address} --data-dir ${join(directory, side, 'data')}`)
  await until(`the agent of ${side}`, async () => (await cli(side, 'members')).includes('alive'), 60_000)
}
createHttpServer((_, response) => response.end('ok')).listen(8080, '127.0.0.1')
await Promise.all([
  ready('west', `gateway --address ${west}:8443`),
  ...['api', 'books'].map(name => ready('west', `sidecar --as ${name} --port 8080 --protocol http`)),
])
await cli('east', `peering establish --name west --peering-token ${(await cli('west', 'peering generate-token --name east')).trim()}`)
await cli('west', 'share api books --with web@east')
writeFileSync(
  join(directory, 'web.json'),
  JSON.stringify({
    service: {
      name: 'web',
      connect: {
        sidecar_service: { proxy: { upstreams: [{ destination_name: 'api', destination_peer: 'west', local_bind_port: 7001 }] } },
      },
    },
  }),
)
await cli('east', `services register ${join(directory, 'web.json')}`)

// A firewall that reads server names, a gateway whose sidecars reset connections, and a firewall that inspects TLS.
const resetting = (names: RegExp) =>
  createServer(client => {
    client
      .on('error', () => {})
      .once('data', hello => {
        if (names.test(hello.toString('latin1'))) return void client.resetAndDestroy()
        const gateway = connect(8443, west).on('error', () => client.resetAndDestroy())
        gateway.write(hello)
        client.pipe(gateway).pipe(client)
      })
  })
resetting(/\.consul/).listen(8444, west)
resetting(/[^.](?:api|books)\.default/).listen(8446, west)
const pem = execSync('openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=Inspector -keyout -', {
  stdio: 'pipe',
})
createTlsServer({ key: pem, cert: pem }, socket => socket.on('error', () => {})).listen(8445, west)

const rule = (hook: string, text: string) =>
  `nft add table ip fault; nft add chain ip fault ${hook} '{ type ${hook === 'prerouting' ? 'nat' : 'filter'} hook ${hook} priority 0; }'; nft add rule ip fault ${hook} '${text}'`
const routes = (mtu: string) => `ip route replace 10.0.0.0/24 dev west ${mtu}; ip route replace 10.1.0.0/24 dev east ${mtu}`
const blackHole = (mtu: number) => `${routes(`mtu lock ${mtu}`)}; ${rule('output', 'ip protocol icmp drop')}`
const faults = {
  none: 'true',
  drop: rule('forward', 'tcp dport 8443 drop'),
  dropData: rule('forward', 'tcp dport 8443 tcp flags & psh == psh drop'),
  reject: rule('forward', 'tcp dport 8443 reject with tcp reset'),
  resetData: rule('forward', 'tcp dport 8443 tcp flags & psh == psh reject with tcp reset'),
  resetName: rule('prerouting', `tcp dport 8443 dnat to ${west}:8444`),
  resetBySidecar: rule('prerouting', `tcp dport 8443 dnat to ${west}:8446`),
  inspection: rule('prerouting', `tcp dport 8443 dnat to ${west}:8445`),
  mtu1450: blackHole(1450),
  mtu700: blackHole(700),
  // Handshakes still pass, and only large requests hang.
  mtuOutbound: `ip route replace 10.0.0.0/24 dev west mtu lock 1450; ${rule('output', 'ip protocol icmp drop')}`,
}
export type Fault = keyof typeof faults

const why = async () => (JSON.parse(await cli('east', 'why web api@west --live --format json')) as { Live: Diagnosis['live'] }).Live
const found: Record<string, Diagnosis> = {}
for (const name of process.argv.slice(2) as Fault[]) {
  // A new sidecar has neither connections nor reports from the previous fault.
  const web = run('east', 'sidecar --for web')
  await until('the sidecar of web runs', async () => web.log().includes('is running'), 60_000)
  await until('api is imported', async () => (await cli('east', 'why web api@west')).includes('unknown: west decides'), 60_000)
  router.sh(faults[name])
  const live = await why()
  const lines = JSON.parse(await cli('east', 'check --format json')) as (Diagnosis['check'][number] & { Subject: string })[]
  found[name] = { live, check: lines.filter(each => each.State !== 'ok' && /^peer|traffic/.test(each.Subject)) }
  await web.stop('SIGKILL')
  router.sh(`nft flush ruleset; ${routes('')}`)
}
process.stdout.write(JSON.stringify(found), () => process.exit(0))
