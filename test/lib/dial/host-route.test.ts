// Where an app on loopback is dialled from the host's address, with and without the firewall of a Kubernetes node.
import { execFile, spawnSync } from 'node:child_process'
import { promisify } from 'node:util'
import t from 'tap'
import { needsProgram } from '../../support/needs.ts'

const hasNamespaces = spawnSync('unshare', ['--net', 'ip', 'link', 'add', 'type', 'veth']).status === 0
const skip = (!hasNamespaces && 'needs network namespaces') || needsProgram('nft')

const program = `
  import { createServer } from 'node:net'
  import { once } from 'node:events'
  import { dialFromHost, hostRouteOf } from './src/lib/dial/host-source.ts'
  await Promise.all([[80, '0.0.0.0'], [81, '127.0.0.1']].map(at => once(createServer().unref().listen(...at), 'listening')))
  const apps = { http: [80, true], earlier: [80, false], loopback: [81, true] }
  const found = {}
  for (const [name, [port, avoidsHostAddress]] of Object.entries(apps)) {
    const app = { address: '127.0.0.1', port, avoidsHostAddress }
    await dialFromHost(app, async ({ address }) => ((found[name] = address), { ok: false }))
    found[name] += ' ' + (await hostRouteOf(app))
  }
  console.log(JSON.stringify(found))`

async function routes(verdict: string): Promise<object> {
  const script = `ip link set lo up; ip link add eth0 up type veth peer name eth1; ip link set eth1 up; ip address add 10.7.0.1/24 dev eth0
    nft 'add table ip node; add chain ip node input { type filter hook input priority 0; }
      add rule ip node input ip saddr != 127.0.0.0/8 ip daddr 127.0.0.0/8 ${verdict}'
    exec "$0" --input-type=module -e "$1"`
  return JSON.parse((await promisify(execFile)('unshare', ['--net', 'sh', '-ec', script, process.execPath, program])).stdout) as object
}

t.test('an HTTP app on all addresses is dialled at 127.0.0.6', { skip }, async t => {
  t.same(await routes('accept'), { http: '127.0.0.6 undefined', earlier: '10.7.0.1 host-address', loopback: '127.0.0.1 undefined' })
})

t.test('a firewall that stops those connections is found', { skip }, async t => {
  const expected = { http: '10.7.0.1 host-address-as-fallback', earlier: '10.7.0.1 host-address', loopback: '127.0.0.1 dropped' }
  for (const verdict of ['drop', 'reject']) t.same(await routes(verdict), expected, verdict)
})
