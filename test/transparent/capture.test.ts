// Transparent proxying with real firewall rules and curl: for one user of a shared host, and for a whole pod.
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { connect } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { captureAddress } from '../../src/mesh/plan/transparent.ts'
import { call, cliPath, start, until } from '../support/processes.ts'
import { eastName, startTwoClusters } from '../support/scenes/two-clusters.ts'
import { asUser, enterNetwork, makePod, router, run } from './network.ts'

if (enterNetwork()) {
  const scene = await startTwoClusters({
    config: { bind_addr: router.ipv4, client_addr: `127.0.0.1 ${router.ipv4}`, allow_unauthenticated_clients: true },
  })
  t.teardown(() => scene.stop())
  const { east, west } = scene
  const pod = await makePod(2)
  const [web, job, stranger] = [asUser(1001), asUser(1002), asUser(1003)]
  const api = 'http://api.virtual.west.consul/'
  const curl = (as: string[], ...args: string[]) => run([...as, 'curl', '-sS', '-m', '30', ...args])
  const redirect = (flags: string) => east.cli('connect', 'redirect-traffic', ...flags.split(' '))
  const rules = async () => (await run(['nft', 'list', 'ruleset'])).output
  const defaults = (Name: string, more: object) => east.api('PUT', '/v1/config', { Kind: 'service-defaults', Name, ...more })
  const outside = createServer((request, response) => (request.url === '/open' ? response.write('open\n') : response.end('outside')))
  await once(outside.listen(80, '::').unref(), 'listening')
  await scene.intentions(
    'api',
    ['web', 'job', 'shop'].map(Name => ({ Name, Peer: eastName, Action: 'allow' })),
  )

  t.test('on a shared host, each user calls as its own service', async t => {
    await run(['nft', 'add table inet other; add chain inet other c'])
    await run(['ip', 'route', 'add', '240.0.0.0/4', 'dev', 'lo'])
    const before = await rules()
    t.match(await redirect('--proxy-id web-sidecar-proxy --app-uid 1001 --proxy-uid 0'), { code: 1, stderr: /is not transparent/ })
    await east.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Mode: 'transparent' })
    await east.api('PUT', '/v1/agent/service/register', { Name: 'job', Port: 9, Connect: { SidecarService: {} } })
    await east.proxy('job', 'sidecar', '--for', 'job', '--workers', '2')
    await until('web listens', async () => (await redirect('--service web --app-uid 1001 --proxy-uid 0')).stderr === '')
    t.match((await redirect('--service wbe --app-uid 1001 --proxy-uid 0')).stderr, /no transparent sidecar of wbe listens/)
    for (const flags of ['--proxy-id web-sidecar-proxy --app-uid 1001', '--service job --app-uid 1002', '--service job --app-uid 1002'])
      t.match(await redirect(`${flags} --dns --proxy-uid root`), { code: 0, stderr: /^$/ })
    await until('web is captured', async () => /svc\/web/.test((await curl(web, api)).output))
    t.match((await curl(job, api)).output, /svc\/job/)
    await east.restartProxy('job')
    await until('the successor captures', async () => /svc\/job/.test((await curl(job, api)).output))
    t.equal((await run([...web, 'bash', '-c', 'exec 3<>/dev/tcp/db.virtual.west.consul/5432; echo x >&3; head -1 <&3'])).output, 'X\n')
    t.equal((await curl(web, router.ipv4)).output, 'outside')

    const other = start(pod.enter[0]!, [
      pod.enter[1]!,
      process.execPath,
      '-e',
      `require('http').createServer((_, r) => r.end('pod')).listen(80, '::')`,
    ])
    t.teardown(() => other.stop('SIGKILL'))
    await until('another host is reached', async () => (await curl(web, pod.ipv4)).output === 'pod')
    await east.api('PUT', '/v1/config', { Kind: 'mesh', TransparentProxy: { MeshDestinationsOnly: true } })
    await until('MeshDestinationsOnly refuses it', async () => (await curl(web, pod.ipv4)).code !== 0)
    t.equal((await curl(web, `http://[${pod.ipv6}]/`)).code, 7, 'also over IPv6')
    for (const host of [pod.ipv4, `[${pod.ipv6}]`])
      t.equal((await curl(stranger, `http://${host}/`)).output, 'pod', 'but not for other users')
    await east.api('DELETE', '/v1/config/mesh/mesh')

    const dig = async (...args: string[]) => (await run([...web, 'dig', ...args])).output
    const address = (await dig('+short', '+tcp', 'api.virtual.west.consul')).trim()
    t.match(address, /^240\.0\.0\.\d+$/)
    t.match(await dig('api.virtual.west.consul', 'AAAA'), /NOERROR.*ANSWER: 0/s)
    t.match(await dig('none.virtual.west.consul'), /NXDOMAIN/)
    const [, server, port] = /server=.consul.(.*)#(\d+)/.exec(
      (await east.cli('connect', 'dns-config', 'dnsmasq', '--service', 'web')).stdout,
    )!
    t.equal(await dig('+short', `@${server}`, '-p', port!, 'api.virtual.west.consul'), `${address}\n`)
    t.match(await dig(`@${server}`, '-p', port!, 'other.test'), /REFUSED/, "nothing goes back to the host's resolver")
    await until('the reason is logged', async () => /does not export none/.test(east.proxies.get('web')!.log()))

    const served = scene.apiApp.requests()
    for (const host of [address, '127.0.0.1:15001', `${captureAddress('web')}:15001`])
      t.not((await curl(stranger, '--connect-timeout', '1', `http://${host}/`)).code, 0, `another user is not served at ${host}`)
    t.equal((await curl(pod.enter, `http://${router.ipv4}:15001/`)).code, 7, 'nor is another host')
    t.equal(scene.apiApp.requests(), served)

    const squat = `http.createServer((_, r) => r.end('stranger')).listen(15001, '${captureAddress('idle')}', () => console.log('up'))`
    const squatter = start(process.execPath, ['-e', `process.setuid(1003); ${squat}`])
    t.teardown(() => squatter.stop('SIGKILL'))
    await until('a stranger has the capture port of a stopped sidecar', async () => squatter.log().includes('up'))
    t.match((await redirect('--service idle --app-uid 1004 --proxy-uid 0')).stderr, 'user 1003 has the capture port', 'it is named')
    t.equal((await curl(asUser(1004), '--connect-timeout', '1', `http://${address}/`)).code, 28, 'it gets no call of the app')
    await redirect('--undo --app-uid 1004')

    t.match((await redirect('--undo --app-uid 1001')).stdout, /Removed.*user 1002 remain/s)
    await redirect('--undo --app-uid 1002')
    t.equal(await rules(), before)
  })

  t.test('in a pod, all TCP is captured', async t => {
    const inPod = [...pod.enter, ...web]
    const startInPod = (...args: string[]) => {
      const running = start(pod.enter[0]!, [...pod.enter.slice(1), ...args])
      t.teardown(() => running.stop('SIGKILL'))
      return running
    }
    await west.proxies.get('gateway')!.stop()
    await west.proxy('gateway', 'gateway', '--address', `${router.ipv4}:8443`)
    const file = join(east.directory, 'shop.json')
    writeFileSync(file, JSON.stringify({ service: { name: 'shop', port: 8080, connect: { sidecar_service: { port: 20_000 } } } }))
    startInPod(
      process.execPath,
      '-e',
      `for (const port of [8080, 8081, 9000]) require('http').createServer((_, r) => r.end('shop')).listen(port, '::').keepAliveTimeout = 0`,
    )
    const sidecar = startInPod(process.execPath, cliPath, 'sidecar', '--service', file, '--http-addr', `${router.ipv4}:${east.ports.http}`)
    const flags = `-netns ${pod.netns} -proxy-inbound-port 20000 -exclude-inbound-port 9000:9001`
    t.match(await redirect(`${flags} -proxy-uid 0 --dns`), { code: 0 })
    await until('the pod calls the peer', async () => /svc\/shop/.test((await curl(inPod, api)).output))
    const query = ['dig', '+short', '+tries=1', '-b', `${pod.ipv4}#5300`, `@${router.ipv4}`, 'api.virtual.west.consul']
    await run([...pod.enter, ...query])
    t.match((await run([...inPod, ...query])).output, /^240\./, "also a query from a port that the sidecar's user has just used")
    await until('an excluded port is open', async () => (await call(9000, '/', { host: pod.ipv4 })).text === 'shop')
    const hosts = [router.ipv4, `[${router.ipv6}]`]
    for (const host of hosts) t.equal((await curl(inPod, `http://${host}/`)).output, 'outside')
    t.equal((await curl(inPod, `http://${pod.ipv4}:8080/`)).output, 'shop', 'local addresses are not captured')
    for (const host of [pod.ipv4, pod.ipv6]) await t.rejects(call(8080, '/', { host }), "the app's port is closed")

    const stream = startInPod(...web, 'curl', '-sN', `http://${router.ipv4}/open`)
    await until('a stream is open', async () => stream.log() !== '')
    await east.api('PUT', '/v1/config', {
      Kind: 'mesh',
      AllowEnablingPermissiveMutualTLS: true,
      TransparentProxy: { MeshDestinationsOnly: true },
    })
    await until('MeshDestinationsOnly cuts it', async () => stream.child.exitCode !== null)
    for (const host of hosts) t.not((await curl(inPod, `http://${host}/`)).code, 0)
    t.match((await curl(inPod, api)).output, /svc\/shop/)

    await defaults('shop', { MutualTLSMode: 'permissive' })
    await until('permissive opens the port', async () => (await call(8080, '/', { host: pod.ipv4 })).text === 'shop')
    await t.rejects(call(8081, '/', { host: pod.ipv4 }), 'and no other')
    const plain = connect(8080, pod.ipv4).on('error', () => {})
    plain.write('GET / HTTP/1.1\r\nHost: a\r\n\r\n')
    await once(plain, 'data')
    await defaults('shop', { MutualTLSMode: 'strict' })
    await until('strict closes its connections', async () => plain.destroyed)

    await east.api('DELETE', '/v1/config/mesh/mesh')
    await until('other hosts pass again', async () => (await curl(inPod, router.ipv4)).code === 0)
    await redirect(`${flags} -proxy-uid 0 --proxy-gid 0 --dns --close-inbound-udp --open-udp-port 7001`)
    const withGroup = (gid: number) => [...pod.enter, 'setpriv', '--regid', String(gid), '--clear-groups']
    t.match((await curl(withGroup(5), api)).output, /svc\/shop/, "an app with the sidecar's user is captured")
    const echo = `for (const port of [7000, 7001]) { const udp = dgram.createSocket('udp4').bind(port)
      udp.on('message', (_, from) => { console.log(port); udp.send('x', from.port, from.address) }) }`
    const udpApp = startInPod(process.execPath, '-e', echo)
    const udp = createSocket('udp4').bind(7002, router.ipv4).unref()
    udp.on('message', (bytes, from) => String(bytes) === 'ask' && udp.send('answer', from.port, from.address))
    await until('the open UDP port gets datagrams', async () => {
      for (const port of [7000, 7001]) udp.send('x', port, pod.ipv4)
      return /7001[^]*7001/.test(udpApp.log())
    })
    t.notMatch(udpApp.log(), /7000/, 'the other one gets none')
    const ask = `const udp = dgram.createSocket('udp4').on('message', bytes => { console.log(String(bytes)); udp.close() }); udp.send('ask', 7002, '${router.ipv4}')`
    t.equal((await run([...pod.enter, 'timeout', '60', process.execPath, '-e', ask])).output, 'answer\n', 'responses arrive')
    await redirect(`${flags} -proxy-uid 77`)
    t.not((await curl(inPod, router.ipv4)).code, 0)
    await until('a wrong --proxy-uid is named, and makes no loop', async () => /--proxy-uid 0/.test(sidecar.log()))
    await redirect(`--undo --netns ${pod.netns}`)
    t.equal((await run([...pod.enter, 'nft', 'list', 'ruleset'])).output, '')
  })

  t.test('missing privileges, nft or koffi are named', async t => {
    const command = [process.execPath, cliPath, ...'connect redirect-traffic --service web --app-uid 1001 --proxy-uid 0'.split(' ')]
    const hiding = (path: string) => ['unshare', '--mount', 'sh', '-ec', `mount -t tmpfs none "${path}"; exec "$@"`, 'sh']
    t.match(await run(['setpriv', '--bounding-set', '-net_admin', '--inh-caps', '-net_admin', ...command]), {
      code: 1,
      output: /needs root or CAP_NET_ADMIN/,
    })
    t.match(await run([...hiding('$(dirname $(command -v nft))'), ...command]), { code: 1, output: /install the package nftables/ })
    t.match(await run([...hiding('node_modules/koffi'), ...command]), { output: /needs the optional dependency koffi.*--omit=optional/ })
  })
}
