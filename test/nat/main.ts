/**
 * West is behind NAT and may only dial out; east has one open port. Runs in a network of its own (behind-nat.test.ts), and prints a line of JSON for each
 * thing that it has seen. The NAT forgets a connection after 30 s of silence, and gives it another port then.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { isDeep } from '../support/deep.ts'
import { until } from '../support/processes.ts'
import { Namespace, Site, upstreams } from './site.ts'
import { isTimed, targetMs } from '../support/speed.ts'

process.stdin.once('end', () => process.exit(1)).resume()
const saw = (what: string, value: unknown) => console.log(JSON.stringify([what, value]))

const [eastNet, router, westNet] = [await Namespace.make(), await Namespace.make(), await Namespace.make()]
router.sh(`
  ip link add wan type veth peer name eth0 netns ${eastNet.pid}; ip link add lan type veth peer name eth0 netns ${westNet.pid}
  ip address add 198.51.100.1/24 dev wan; ip address add 10.2.0.1/24 dev lan; ip link set wan up; ip link set lan up
  nft -f - <<END
table ip site {
  chain nat { type nat hook postrouting priority 100; oifname wan masquerade random; }
  chain cut { type filter hook forward priority -1; }
  chain wall { type filter hook forward priority 0; policy drop; ct state established,related accept; iifname lan tcp dport 8443 accept; }
}
END
  sysctl -qw net.ipv4.ip_forward=1 net.netfilter.nf_conntrack_tcp_timeout_established=30`)
eastNet.sh(`for i in 10 11 12; do ip address add 198.51.100.$i/24 dev eth0; done; ip address add 10.1.0.2/32 dev lo; ip link set eth0 up
  ip route add default via 198.51.100.1`)
westNet.sh('for i in 2 10 11 12; do ip address add 10.2.0.$i/24 dev eth0; done; ip link set eth0 up; ip route add default via 10.2.0.1')

const [east, west] = [new Site('east', 'west', eastNet, '10.1.0.2'), new Site('west', 'east', westNet, '10.2.0.2')]
const gateway = (site: Site, i: number) =>
  site.proxy(
    `gw-${i}`,
    'gateway',
    '--name',
    `gw-${i}`,
    ...(site === east ? ['--address', `10.1.0.2:84${i}`, '--wan-address', `198.51.100.${i}:8443`] : ['--address', `10.2.0.${i}:8443`]),
  )
const ways = async (site: Site) => ((await site.api('GET', `/v1/peering/${site.peer}`)) as { Ways?: object }).Ways
const status = async (site: Site) => (await site.ask('http', upstreams.api, {})).outcome

async function callAll(site: Site): Promise<string[]> {
  const { outcome, seen } = await site.ask('http', upstreams.api, {})
  return [
    `${outcome} from ${seen?.app} for ${/svc\/(\w+)$/.exec(String(seen?.headers['x-forwarded-client-cert']))?.[1]}`,
    await site.ask('websocket', upstreams.api),
    await site.ask('http2', upstreams.wide, {}),
    await site.ask('http2', upstreams.greeter, { body: 'x' }, true),
    await site.ask('tcp', upstreams.db),
  ]
}

/** Milliseconds from the end of `change` to the first answer in each direction, under traffic from east. */
async function backAfter(change: () => Promise<void>): Promise<Record<string, number>> {
  // These requests are not checked. Only the latency target needs the full rate.
  await east.ask('startTraffic', upstreams.api, isTimed ? 500 : 10)
  await change()
  const changedMs = Date.now()
  const [reverse, direct] = await Promise.all([east, west].map(site => site.ask('firstAnswer', upstreams.api)))
  await east.ask('endTraffic')
  return { reverse: reverse! - changedMs, direct: direct! - changedMs }
}

async function underTraffic(what: string, change: () => Promise<void>): Promise<void> {
  await east.ask('startTraffic', upstreams.api)
  await change()
  await delay(3000)
  saw(`replaced: ${what}`, await east.ask('endTraffic'))
}

try {
  await Promise.all([east.start(), west.start()])
  await Promise.all([gateway(east, 10), gateway(east, 11), gateway(west, 10), gateway(west, 11)])
  for (const site of [east, west])
    await site.api('PUT', '/v1/config', { Kind: 'mesh', Peering: { PeerThroughMeshGateways: site === east } })
  saw(
    'a token of west',
    (await west.cli('peering', 'generate-token', '--name', 'nobody')).split('\n').find(line => line.startsWith('nobody:')),
  )
  const token = (await east.cli('peering', 'generate-token', '--name', 'west')).trim()
  await west.cli('peering', 'establish', '--name', 'east', '--peering-token', token)
  await until('both know the way', async () => (await ways(east)) && ways(west))
  for (const site of [east, west]) {
    await until(`${site.name} calls`, async () => /^200 .*,101,200,grpc-status 0,echo$/.test((await callAll(site)).join()))
    saw(`calls of ${site.name}`, await callAll(site))
    saw(`ways in ${site.name}`, /out \w+, in \w+/.exec(await site.cli('peering', 'list'))?.[0])
  }
  saw('why', /cannot be dialled.*/.exec(await east.cli('why', 'web', 'api@west'))?.[0])
  for (const [caller, callee] of [
    [east, west],
    [west, east],
  ] as const) {
    await callee.intention('api', 'deny')
    await until('it is denied', async () => (await status(caller)) === '403')
    await callee.intention('api', 'allow')
    await until('it is allowed', async () => (await status(caller)) === '200')
    await caller.api('PUT', '/v1/config', {
      Kind: 'service-resolver',
      Name: 'own',
      Failover: { '*': { Targets: [{ Peer: callee.name }] } },
    })
    const answering: string[] = []
    for (const [enable, site] of [
      [true, callee],
      [false, caller],
    ] as const) {
      await caller.api('PUT', `/v1/agent/service/maintenance/own-sidecar-proxy?enable=${enable}`)
      await until(`${site.name} answers`, async () => (await caller.ask('http', upstreams.own, {})).seen?.app === site.name)
      answering.push(site.name)
    }
    saw(`denied, allowed, and failover of ${caller.name}`, answering)
  }

  const ratios: number[] = []
  for (let round = 0; round < (isTimed ? 9 : 1); round++) {
    await east.ask('hold', upstreams.flood, 0, '')
    const alone = await east.ask('rate', upstreams.api, 1)
    await east.ask('hold', upstreams.flood, 8, 'GET / HTTP/1.1\r\nhost: flood\r\n\r\n')
    await delay(1000)
    ratios.push((await east.ask('rate', upstreams.api, 1)) / alone)
  }
  saw('rate beside a reader that stands still', ratios.toSorted((a, b) => a - b)[ratios.length >> 1])

  await east.ask('hold', upstreams.flood, 0, '')
  router.sh('tc qdisc add dev wan root tbf rate 1mbit burst 10k latency 300ms')
  await east.ask('hold', upstreams.db, 4, 'x'.repeat(1_000_000), true)
  await delay(8000)
  const beside: string[] = []
  for (let i = 0; i < 5; i++) beside.push(await east.ask('tcp', upstreams.db, targetMs(5000)))
  saw('new connections on a full link of 1 Mbit/s', beside)
  router.sh('tc qdisc del dev wan root')

  for (const site of [east, west]) await site.ask('hold', upstreams.db, 1, 'before ')
  await delay(45_000)
  saw('connections after 45 s of silence', await Promise.all([east, west].map(site => site.ask('heldAnswer', 'after'))))

  if (isDeep) {
    await delay(150_000)
    saw('connections after a quiet time', await Promise.all([east, west].map(site => site.ask('heldAnswer', ' again'))))
    await delay(150_000)
    router.sh('ip address del 198.51.100.1/24 dev wan; ip address add 198.51.100.3/24 dev wan')
    eastNet.sh('ip route replace default via 198.51.100.3')
    const post = async (site: Site) => (await site.ask('http', upstreams.api, { method: 'POST', body: 'x' })).outcome
    const calls = [east, west].flatMap(site => [post(site), site.ask('tcp', upstreams.db, 40_000)])
    saw('calls after a new address in a quiet time', await Promise.all(calls))
    router.sh('ip address del 198.51.100.3/24 dev wan; ip address add 198.51.100.1/24 dev wan')
    eastNet.sh('ip route replace default via 198.51.100.1')
  }

  const cut = async () => {
    router.sh('nft add rule ip site cut drop')
    await delay(70_000)
    router.sh('nft flush chain ip site cut')
  }
  saw('ms after a cut of 70 s', await backAfter(cut))
  const move = async () => {
    router.sh('ip address del 198.51.100.1/24 dev wan; ip address add 198.51.100.2/24 dev wan')
    eastNet.sh('ip route replace default via 198.51.100.2')
  }
  saw('ms after a new public address', await backAfter(move))
  // A gateway's end is announced over the peering, whose stream the cut and the new address have broken, too.
  const movedMs = Date.now()
  await west.api('PUT', '/v1/agent/service/register', { Name: 'api', ID: 'marker', Port: 9 })
  const isMarked = async () => JSON.stringify(await east.api('GET', '/v1/health/service/api?peer=west')).includes('"marker"')
  await until('the peering is back', isMarked, 120_000)
  saw('ms until the peering is back', Date.now() - movedMs)
  await west.api('PUT', '/v1/agent/service/deregister/marker')

  for (const site of [west, east]) {
    await underTraffic(`a gateway of ${site.name} by another`, async () => {
      await gateway(site, 12)
      await site.processes.get('gw-10')!.stop()
    })
    await underTraffic(`the gateways of ${site.name} by SIGUSR2`, async () => {
      for (const name of ['gw-11', 'gw-12']) await site.restart(name)
    })
  }

  await east.ask('hold', upstreams.db, 1, 'before ')
  await delay(1000)
  router.sh('nft insert rule ip site wall iifname wan tcp dport 8443 accept')
  await until('the direct way is found', async () => (await ways(east)) === undefined && (await ways(west)) === undefined)
  const direct = async () =>
    (
      await Promise.all(['gw-11', 'gw-12'].map(name => east.metric(name, 'isthmus_proxy_dials_total{upstream="db?peer=west",outcome="ok"')))
    ).reduce((a, b) => a + b)
  const before = await direct()
  // Each gateway finds it by itself. Warm sessions keep their way, so only a new sidecar shows it.
  await until(
    'a gateway dials directly',
    async () => {
      await east.restart('web')
      await east.ask('tcp', upstreams.db)
      return (await direct()) > before
    },
    undefined,
    3000,
  )
  saw('with both ways open', { direct: (await direct()) > before, earlier: await east.ask('heldAnswer', 'after') })
} catch (error) {
  saw('error', String(error))
  for (const site of [east, west])
    for (const [name, running] of site.processes) console.error(`== ${site.name} ${name}\n${running.log().slice(-1500)}`)
}
process.exit(0)
