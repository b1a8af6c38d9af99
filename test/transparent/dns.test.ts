// Captured DNS with real rules and resolvers: imported hosts, and the lookups outside the mesh that must stay as they were.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { captureAddress, capturePorts } from '../../src/mesh/plan/transparent.ts'
import { start, until } from '../support/processes.ts'
import { startTwoClusters } from '../support/scenes/two-clusters.ts'
import { asUser, enterNetwork, makePod, run } from './network.ts'

if (enterNetwork()) {
  const pod = await makePod(2)
  const [usual, named, cache] = [pod.ipv4, '10.9.0.53', '127.0.0.9']
  const answers = { [usual]: '192.0.2.1', [named]: '192.0.2.2', [pod.ipv6]: '192.0.2.6' }
  await run([...pod.enter, 'ip', 'addr', 'add', `${named}/24`, 'dev', 'eth0'])
  const serve = async (enter: string[], ...args: string[]) => {
    const server = start('env', [...enter, process.execPath, join(import.meta.dirname, 'name-server.js'), ...args])
    t.teardown(() => server.stop('SIGKILL'))
    await until(`the name server ${args[0]}`, async () => server.log().includes('listening'))
  }
  await Promise.all([...Object.entries(answers).map(each => serve(pod.enter, ...each)), serve([], cache, '', usual)])
  // The name server has a wildcard record, so a lookup that leaves the mesh finds an address.
  const resolveBy = (server: string) =>
    writeFileSync(
      '/etc/resolv.conf',
      `nameserver ${server}\nsearch shop.svc.cluster.local corp.test\noptions ndots:5 timeout:30 attempts:1\n`,
    )
  resolveBy(usual)

  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const { east } = scene
  const web = asUser(1001)
  const dig = async (line: string) => (await run([...web, 'dig', '+tries=1', '+time=30', ...line.split(' ')])).output.trim()
  const addressOf = async (host: string) => (await run([...web, 'getent', 'ahostsv4', host])).output.split(' ')[0]
  const redirect = (flags: string) => east.cli('connect', 'redirect-traffic', '--dns', ...flags.split(' '))
  const onHost = '--service web --app-uid 1001 --proxy-uid 0'
  const Services = [
    { Name: 'api', Callers: ['web'], Hosts: ['api.west.example'] },
    { Name: 'd*', Callers: ['web'], Hosts: ['{service}.data.west.example'] },
  ]
  await east.api('PUT', '/v1/config', { Kind: 'imported-services', Name: 'west', Services })
  await east.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'web', Mode: 'transparent' })
  await until('web listens', async () => (await redirect(onHost)).stderr === '')
  await until('web resolves', async () => (await dig('+short api.west.example')).startsWith('240.'))

  t.test('an imported host leads to its service, at any port', async t => {
    t.equal(await addressOf('api.west.example'), await addressOf('api.virtual.west.consul'), 'no search domain captures the name')
    const { output } = await run([...web, 'curl', '-sS', 'http://API.west.example:8080/'])
    t.match(JSON.parse(output).headers, { host: 'API.west.example:8080', 'x-forwarded-client-cert': /svc\/web/ }, 'the Host stays')
    const tcp = await run([...web, 'bash', '-c', 'exec 3<>/dev/tcp/db.data.west.example/9092; echo x >&3; head -1 <&3'])
    t.equal(tcp.output, 'X\n', 'a pattern names the service')
    for (const type of ['AAAA', 'TXT', 'TYPE65']) t.match(await dig(`api.west.example ${type}`), /NOERROR.*ANSWER: 0/s, `${type} is empty`)
  })

  t.test('a listed host never falls back to public DNS', async t => {
    t.equal(await addressOf('dropped.data.west.example'), '', 'the service is not shared')
    t.match(await dig(`@${named} +tcp dropped.data.west.example`), /NXDOMAIN/, 'nor at another server')
    t.equal(await dig('+short www.data.west.example'), answers[usual], 'a name that no pattern covers is public')
  })

  t.test("the host's resolver routes the imported domains to the sidecar", async t => {
    const config = async (resolver: string) => (await east.cli('connect', 'dns-config', resolver, '--service', 'web')).stdout
    t.match(await config('systemd-resolved'), 'Domains=~consul ~api.west.example ~data.west.example\n')
    t.match(await config('dnsmasq'), `server=/data.west.example/${captureAddress('web')}#${capturePorts.stubZone}\n`)
    const zone = `@${captureAddress('web')} -p ${capturePorts.stubZone}`
    t.match(await dig(`${zone} +short db.data.west.example`), /^240\./, 'an imported host')
    t.equal(await dig(`${zone} +short www.data.west.example`), answers[usual], 'another name of a routed domain goes to the uplink')
    t.match(await dig(`${zone} www.example`), /REFUSED/, 'a name of another domain')
  })

  for (const [place, flags] of Object.entries({
    'a host': onHost,
    'a pod': '--proxy-uid 0 --proxy-inbound-port 1 --exclude-inbound-port 1:65535',
  })) {
    t.test(`on ${place}, other queries go where the app has sent them`, async t => {
      await east.cli('connect', 'redirect-traffic', '--undo', '--app-uid', '1001')
      t.match(await redirect(flags), { code: 0 })
      for (const [server, answer] of Object.entries(answers)) {
        for (const transport of ['+notcp', '+tcp']) {
          t.equal(await dig(`@${server} ${transport} +short www.example`), answer, `${server} ${transport}`)
          t.match(await dig(`@${server} ${transport} +short api.west.example`), /^240\./, 'except for names in the mesh')
        }
      }
      t.equal(await addressOf('slow.example.'), answers[usual], 'a slow server')
      t.match(await dig('refused.example'), /status: REFUSED/, 'an error stays as it is')
      t.equal((await dig('+short large.example TXT')).match(/x"$/gm)?.length, 100, 'a truncated answer is repeated over TCP')
      t.match(await dig(`@${named} example AXFR`), /XFR size: 3 records \(messages 3/, 'a zone transfer has several messages')
      t.match(await dig(`@${named} +opcode=update example SOA`), /opcode: UPDATE, status: NOERROR/, 'an update')
      t.match(await dig('@127.0.0.10 www.example'), /SERVFAIL/, 'a closed port fails at once')
      resolveBy(cache)
      t.equal(await addressOf('www.example.'), answers[usual], 'a local cache')
      t.match(await addressOf('api.west.example'), /^240\./, 'an imported host beside it')
      resolveBy(usual)
    })
  }

  t.test('rules that capture the sidecar itself make no loop', async t => {
    await redirect('--proxy-uid 77 --proxy-inbound-port 1 --exclude-inbound-port 1:65535')
    t.match(await dig('www.example'), /SERVFAIL/)
    t.notMatch(await dig('+tcp www.example'), /NOERROR/)
    await until('the cause is logged', async () => /refused a DNS query.*--proxy-uid 0/.test(east.proxies.get('web')!.log()))
  })
}
