// A transparent Envoy. The test's own namespace is captured, and a pod stands for the hosts around it.
import t from 'tap'
import { skip, startEnvoy, startHost } from '../envoy/envoy.ts'
import { start, until } from '../support/processes.ts'
import { eastName, peer } from '../support/scenes/two-clusters.ts'
import { asUser, enterNetwork, makePod, router, run } from './network.ts'

if (skip) t.pass('a transparent Envoy', { skip })
else if (enterNetwork()) {
  const host = await startHost(t, 'east', { bind_addr: router.ipv4, default_intention_policy: 'deny' })
  const [east, west] = [host.cluster, (await startHost(t, 'west')).cluster]
  const pod = await makePod(2)
  const serve = (text: string, ...enter: string[]) => {
    const script = `for (const port of [80, 81]) require('http').createServer((_, r) => r.end('${text}')).listen(port, '::')`
    const running = start('env', [...enter, process.execPath, '-e', script])
    t.teardown(() => running.stop())
  }
  serve('app')
  serve('outside', ...pod.enter)
  const write = (entry: object, cluster = east) => cluster.api('PUT', '/v1/config', entry)
  const register = (Name: string, cluster = east) =>
    cluster.api('PUT', '/v1/agent/service/register', { Name, Port: 80, Connect: { SidecarService: {} } })
  const allow = (Name: string, Action = 'allow') => write({ Kind: 'service-intentions', Name, Sources: [{ Name: 'web', Action }] })
  const curl = async (url: string, as = asUser(1001)) => (await run([...as, 'curl', '-s', '-m', '30', ...url.split(' ')])).output
  const gives = (url: string, text: string, as?: string[]) => until(`${url} gives "${text}"`, async () => (await curl(url, as)) === text)
  const redirect = (flags: string) =>
    east.cli('connect', 'redirect-traffic', '--proxy-id', 'web-sidecar-proxy', '--proxy-uid', '0', ...flags.split(' '))
  const dns = `--consul-dns-port ${east.ports.dns}`
  await run(['sh', '-c', 'echo nameserver 127.0.0.1 > /etc/resolv.conf'])
  await peer({ east, west })
  await write({ Kind: 'service-defaults', Name: 'web', Mode: 'transparent' })
  await Promise.all([register('web'), register('db'), register('api', west)])
  await Promise.all([
    east.proxy('db', 'sidecar', '--for', 'db'),
    west.proxy('api', 'sidecar', '--for', 'api'),
    west.proxy('gateway', 'gateway', '--address', '127.0.0.1:8443'),
  ])
  const envoy = await startEnvoy(t, host, 'web-sidecar-proxy')

  t.test('it calls what its intentions allow and what is imported, on a host', async t => {
    t.match(await redirect(`--app-uid 1001 --proxy-uid 0 ${dns}`), { code: 0 })
    t.equal(await curl('db.virtual.consul'), '')
    await allow('db')
    await gives('db.virtual.consul', 'app')
    await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' }, west)
    await write({ Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: eastName }] }] }, west)
    await gives('api.virtual.west.consul', 'RBAC: access denied')
    await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Peer: eastName, Action: 'allow' }] }, west)
    await gives('api.virtual.west.consul', 'app')
    t.equal(await curl('127.0.0.1:15001'), '')
    t.equal(await envoy.count('cluster.original-destination.upstream_cx_total'), 0, 'a direct connection makes no loop')
    await redirect('--undo --app-uid 1001')
  })

  t.test('imported hosts are reported as not enforced', async t => {
    const entry = { Kind: 'imported-services', Name: 'west', Services: [{ Name: 'api', Callers: ['web'], Hosts: ['api.west.example'] }] }
    t.match(JSON.stringify((await write(entry)).headers), /Hosts are not enforced for an app whose sidecar is an Envoy/, 'by the write')
    t.match((await east.cli('check')).stdout, /is an Envoy: it serves no DNS, so imported hosts such as api.west.example/, 'by check')
    t.match((await east.cli('why', 'web', 'http://api.west.example')).stdout, /is an Envoy, which serves no DNS/, 'by why')
  })

  t.test('in a namespace, it follows MeshDestinationsOnly and MutualTLSMode', async t => {
    t.match(await redirect(dns), { code: 0 })
    const outside = [pod.ipv4, `[${pod.ipv6}]`]
    for (const each of outside) await gives(each, 'outside')
    t.equal(await curl(router.ipv4, pod.enter), '')
    await write({ Kind: 'mesh', AllowEnablingPermissiveMutualTLS: true, TransparentProxy: { MeshDestinationsOnly: true } })
    for (const each of outside) await gives(each, '')
    t.equal(await curl('db.virtual.consul'), 'app')
    await write({ Kind: 'service-defaults', Name: 'web', Mode: 'transparent', MutualTLSMode: 'permissive' })
    await gives(router.ipv4, 'app', pod.enter)
    t.equal(await curl(`${router.ipv4}:81`, pod.enter), '')
    await write({ Kind: 'service-defaults', Name: 'web', Mode: 'transparent' })
    await gives(router.ipv4, '', pod.enter)
    t.notMatch(envoy.running.log(), /rejected/)
  })
}
