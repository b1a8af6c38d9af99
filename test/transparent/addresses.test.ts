// Destination, DialedDirectly and derived virtual addresses, for a sidecar and for an Envoy. The test's own namespace is captured.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { skip, startEnvoy, startHost } from '../envoy/envoy.ts'
import { cliPath, start, until } from '../support/processes.ts'
import { asUser, enterNetwork, makePod, router, run } from './network.ts'

if (enterNetwork()) {
  const config = { bind_addr: router.ipv4, client_addr: `127.0.0.1 ${router.ipv4}`, allow_unauthenticated_clients: true }
  const host = await startHost(t, 'dc1', config)
  const { cluster } = host
  const file = (name: string, text = '') => {
    writeFileSync(join(cluster.directory, name), text)
    return join(cluster.directory, name)
  }
  const [a, b] = [await makePod(2), await makePod(3)]
  const [key, cert] = [file('key'), file('cert')]
  await run(['openssl', 'req', '-x509', '-newkey', 'rsa:2048', '-nodes', '-subj', '/CN=a', '-keyout', key, '-out', cert])
  await run(['mount', '--bind', file('hosts', `127.0.0.1 localhost\n${a.ipv4} site.test secure.test other.test db.test\n`), '/etc/hosts'])
  const write = (entry: object, query = '') => cluster.api('PUT', `/v1/config${query}`, entry)
  await cluster.api('PUT', '/v1/partition', { Name: 'team' })
  for (const [name, pod] of Object.entries({ a, b })) {
    const node = (...args: string[]) => {
      const running = start('env', [...pod.enter, process.execPath, ...args])
      t.teardown(() => running.stop('SIGKILL'))
    }
    const sidecar = (service: string, ...flags: string[]) => {
      const definition = file(`${name}-${service}.hcl`, `service { name = "${service}" port = 82 }`)
      node(cliPath, 'sidecar', '--service', definition, '--http-addr', `${router.ipv4}:${cluster.ports.http}`, ...flags)
    }
    node(
      '-e',
      `const say = (_, r) => r.end('${name}'); for (const port of [80, 81]) http.createServer(say).listen(port, '::')
      net.createServer(socket => socket.on('error', () => {}).end('${name}')).listen(3306, '::')
      http.createServer(say).listen(82, '127.0.0.1'); https.createServer({ key: fs.readFileSync('${key}'), cert: fs.readFileSync('${cert}') }, say).listen(443, '::')`,
    )
    sidecar('ring')
    if (name === 'b') sidecar('stock', '--partition', 'team')
  }
  const defaults = {
    web: { Mode: 'transparent' },
    ring: { TransparentProxy: { DialedDirectly: true } },
    legacy: { Destination: { Addresses: [a.ipv4, 'fd09:0::3'], Port: 81 } },
    site: { Protocol: 'http', Destination: { Addresses: ['site.test'], Port: 80 } },
    secure: { Destination: { Addresses: ['Secure.test'], Port: 443 } },
    db: { Destination: { Addresses: ['db.test'], Port: 3306 } },
    // Its protocol would break the calls to this address.
    younger: { Protocol: 'http', Destination: { Addresses: ['secure.test'], Port: 443 } },
  }
  for (const [Name, more] of Object.entries(defaults)) await write({ Kind: 'service-defaults', Name, ...more })
  await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'legacy' }, { Name: '*' }] })
  await write(
    { Kind: 'exported-services', Name: 'team', Services: [{ Name: 'stock', Consumers: [{ Partition: 'default' }] }] },
    '?partition=team',
  )
  await write(
    { Kind: 'service-intentions', Name: 'stock', Sources: [{ Name: 'web', Partition: 'default', Action: 'allow' }] },
    '?partition=team',
  )
  await cluster.proxy('exit', 'gateway', '--kind', 'terminating', '--name', 'exit', '--address', '127.0.0.1:8443')
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: {} } })
  await cluster.cli(
    ...'connect redirect-traffic --proxy-id web-sidecar-proxy --proxy-uid 0 --dns --exclude-inbound-port 1:65535'.split(' '),
  )

  const curl = async (url: string) => (await run([...asUser(1001), 'curl', '-skf', '-m', '30', url])).output
  const gives = (url: string, text: string) => until(`${url} gives "${text}"`, async () => (await curl(url)) === text)
  const inMesh = {
    [`${a.ipv4}:81`]: 'a',
    [`[${b.ipv6}]:81`]: 'b',
    'site.test': 'a',
    'https://secure.test': 'a',
    // These name no host: the server speaks first, or the client sends no SNI.
    'telnet://db.test:3306': 'a',
    [`https://${a.ipv4}`]: 'a',
    [`${a.ipv4}:82`]: 'a',
    [`${b.ipv4}:82`]: 'b',
  }
  const outside = { [`${b.ipv4}:81`]: 'b', 'other.test': 'a', 'https://other.test': 'a', [`telnet://${b.ipv4}:3306`]: 'b' }

  for (const isEnvoy of [false, true]) {
    t.test(isEnvoy ? 'an Envoy' : 'a sidecar', { skip: isEnvoy && skip }, async t => {
      if (isEnvoy) await startEnvoy(t, host, 'web-sidecar-proxy')
      else await cluster.proxy('web', 'sidecar', '--for', 'web', '--workers', '2')
      t.teardown(() => cluster.proxies.get('web')!.stop())
      for (const isAllowed of [false, true]) {
        await write({ Kind: 'service-intentions', Name: '*', Sources: [{ Name: 'web', Action: isAllowed ? 'allow' : 'deny' }] })
        await write({ Kind: 'mesh', TransparentProxy: { MeshDestinationsOnly: isAllowed } })
        for (const [url, text] of Object.entries(outside)) await gives(url, isAllowed ? '' : text)
        for (const [url, text] of Object.entries(inMesh)) await gives(url, isAllowed ? text : '')
      }
      for (const [url, text] of Object.entries(inMesh))
        t.equal((await Promise.all([url, url, url, url].map(curl))).join(''), text.repeat(4), url)
      if (isEnvoy) return
      await gives('site.virtual.consul', 'a')
      await gives('stock.virtual.team.ap.consul', 'b')
      const [address] = (await run([...asUser(1001), 'dig', '+short', 'stock.virtual.team.ap.consul'])).output.split('\n')
      await cluster.restartProxy('web')
      t.equal(await curl(address!), 'b', 'a successor knows the address')
      t.equal((await cluster.cli('run', '--as', 'web', '--', 'curl', '-s', 'site.test', `${b.ipv4}:82`)).stdout, 'ab')
      process.kill(cluster.pid('web'))
      await until('its ports are free', async () => !(await run(['ss', '-Hltn'])).output.match(/:15001 /))
    })
  }
}
