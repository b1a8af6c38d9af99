/** Dials while DNS is down, and keeps quiet connections through a black-out. Runs in its own network (egress.test.ts) and prints JSON. */
import { execSync } from 'node:child_process'
import { once } from 'node:events'
import { connect, createServer, type Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { dialPlain } from '../../src/lib/dial/connect.ts'
import { keepAlive } from '../../src/lib/dial/keep-alive.ts'
import { resolverLimits } from '../../src/lib/dial/resolver.ts'
import { Network } from '../servers/network.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { until } from '../support/until.ts'
import { startZoneServer } from '../support/network/zone-server.ts'

const [address] = new Network().own
const cwd = temporaryDirectory('outages')
const sh = (script: string) => execSync(`set -e; ${script}`, { cwd, encoding: 'utf8' })
sh(`printf 'nameserver 127.0.0.1\nsearch west.test\n' > resolv.conf; echo '${address} listed' > hosts; echo 'hosts: files dns' > nsswitch.conf
  for file in *; do mount --bind $file /etc/$file; done`)
const zone = await startZoneServer(53)
zone.records = [{ name: 'gateway.west.test', type: 'A', data: address }]
for (const port of [7000, 7001]) {
  const server = createServer(socket => keepAlive(socket.on('error', () => {}).pipe(socket), true))
  await once(server.listen(port, address), 'listening')
}

async function countConnected(name: string): Promise<number> {
  const all = await Promise.all(Array.from({ length: 50 }, () => dialPlain({ address: name, port: 7000 }, 5000)))
  return all.filter(each => each.ok && each.stream.destroy()).length
}

async function dnsOutage() {
  const searched = (await countConnected('gateway')) + (await countConnected('gateway'))
  const { queries } = zone
  zone.isFailing = true
  await delay(resolverLimits.ttlMs)
  const failing = await countConnected('gateway')
  zone.isSilent = true
  await delay(resolverLimits.ttlMs)
  return { searched, isCached: queries <= 4, failing, silent: await countConnected('gateway'), listed: await countConnected('listed') }
}

async function blackOut() {
  const socket: Socket = connect(7001, address).on('error', () => {})
  await once(socket, 'connect')
  keepAlive(socket, true)
  sh(`nft 'table ip cut { chain in { type filter hook input priority 0; tcp dport 7001 counter drop; tcp sport 7001 drop; }; }'`)
  const probes = () => Number(/packets (\d+)/.exec(sh('nft list table ip cut'))![1])
  await delay(15_000)
  await until('the first probe is lost', async () => probes() > 0, 60_000)
  await delay(30_000)
  const keepsProbing = probes() > 1
  sh('nft delete table ip cut')
  return { keepsProbing, echo: String(socket.errored ?? (await once(socket.end('alive'), 'data'))) }
}

const [dns, quiet] = await Promise.all([dnsOutage(), blackOut()])
console.log(JSON.stringify({ ...dns, ...quiet }))
process.exit()
