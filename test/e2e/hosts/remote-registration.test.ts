// An app on another host has only its own token, and registers at an agent whose host runs api on loopback (SECURITY.md, "A service's token").
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { cliPath, runWords, start, until } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { enterNetwork, makePod, router, run } from '../../transparent/network.ts'
import { protocol } from '../../../src/lib/version.ts'
import { capabilitiesHeader } from '../../../src/wire/snapshots/proxy-capabilities.ts'

if (enterNetwork()) {
  const directory = temporaryDirectory('remote')
  const file = (name: string, text?: string) => (text !== undefined && writeFileSync(join(directory, name), text), join(directory, name))
  const [other, third] = [await makePod(2), await makePod(3)]
  const hosts = `127.0.0.1 localhost inner.test\n${other.ipv4} web.test\n${third.ipv4} third.test\n`
  execFileSync('mount', ['--bind', file('hosts', hosts), '/etc/hosts'])
  const env = { HOME: directory, ISTHMUS_HTTP_ADDR: 'https://127.0.0.1:8501' }
  const isthmus = (words: string, more = {}, enter: string[] = []) => {
    const [program, ...args] = [...enter, process.execPath, cliPath, ...words.split(' ')]
    return start(program!, args, { ...env, ...more })
  }
  const cli = async (words: string) => (await runWords(words, env)).output
  const startServer = async () => {
    const running = isthmus(
      `agent --secure --node server --data-dir ${file('data')} --bind ${router.ipv4} --client 0.0.0.0 --hcl enable_script_checks=true`,
    )
    await until('the server runs', async () => (await cli('members')).includes('alive'))
    return running
  }
  let server = await startServer()
  const root = readFileSync(file('data/management-token'), 'utf8').trim()
  const tokenOf = async (flags: string) => JSON.parse(await cli(`acl token create --format json ${flags}`)).SecretID as string
  const web = await tokenOf('--service-identity web')
  // The tests begin while this module still runs, and one of them restarts the server.
  const joinFile = file('join', /^eyJ.*/m.exec(await cli('join-token create'))![0])

  const seen: string[] = []
  const api = createServer((request, response) => (seen.push(`${request.method} ${request.url}`), response.end('all orders')))
  let connections = 0
  await once(api.on('connection', () => (connections += 1)).listen(8080, '0.0.0.0'), 'listening')
  const ownApp = `http.createServer((request, response) => {
    const to = new URL(request.url, 'http://x').searchParams.get('to')
    response.writeHead(to ? 307 : 200, to ? { location: to } : {}).end('web at ' + request.headers.host)
  }).listen(9000)`
  const apps = [other, third].map(pod => start(pod.enter[0]!, [...pod.enter.slice(1), process.execPath, '-e', ownApp]))

  const curl = async (enter: string[], token: string, port: number, path: string, body?: unknown, more: string[] = []) => {
    const put = body === undefined ? [] : ['-X', 'PUT', '-d', JSON.stringify(body)]
    const flags = ['-sk', '-w', '\n%{http_code}', '-H', `X-Consul-Token: ${token}`, ...put, ...more]
    const { output } = await run([...enter, 'curl', ...flags, `https://${router.ipv4}:${port}/v1/${path}`])
    return { status: Number(output.slice(-3)), text: output.slice(0, -4) }
  }
  const register = 'agent/service/register'
  const asWeb = (path: string, body?: unknown, port = 8501) => curl(other.enter, web, port, path, body)
  const outcomes = async (port = 8501) => {
    const checks = JSON.parse((await curl([], root, port, 'agent/checks')).text) as Record<string, { Status: string; Output: string }>
    return Object.fromEntries(Object.entries(checks).map(([id, { Status, Output }]) => [id, `${Status} ${Output}`]))
  }
  const targets = (host: string, port: number) => [
    { HTTP: `http://${host}:${port}/orders/1`, Method: 'DELETE' },
    ...['TCP', 'UDP', 'GRPC', 'H2PING'].map(kind => ({ [kind]: `${host}:${port}` })),
  ]

  t.test("a check of another host's address, or a script, is refused", async t => {
    const hostsOfAgent = ['127.0.0.1', 'localhost', '0.0.0.0', '[::1]', '[::ffff:127.0.0.1]', router.ipv4]
    const checks = [...targets('127.0.0.1', 8080), ...[...hostsOfAgent, third.ipv4].map(host => targets(host, 8080)[0]), { TCP: ':8080' }]
    t.equal((await asWeb(register, { Name: 'web' })).status, 200, 'a service without checks is accepted')
    for (const check of [...checks, { Args: ['true'] }]) {
      const Check = { ...check, Interval: '1s' }
      const refused = { status: 403, text: /node:write.*comes from another host \(10\.9\.0\.2\)/ }
      t.match(await asWeb(register, { Name: 'web', Check }), refused, `in a service: ${JSON.stringify(check)}`)
      t.match(await asWeb('agent/check/register', { ...Check, Name: 'x', ServiceID: 'web' }), refused, 'and by itself')
    }
    const forwarded = ['-H', `X-Forwarded-For: ${other.ipv4}`]
    const body = { Name: 'web', Check: { ...targets('127.0.0.1', 8080)[0], Interval: '1s' } }
    t.match(
      await curl([], web, 8501, register, body, forwarded),
      { status: 403, text: /a proxy/ },
      'a reverse proxy on the host is not local',
    )
    t.equal(connections, 0, 'nothing has connected to api')
  })

  t.test('names and redirects are checked at each run, also after a restart', async t => {
    const redirect = (to: string) => ({ HTTP: `http://${other.ipv4}:9000/?to=${to}`, Method: 'DELETE' })
    const checks = {
      ...Object.fromEntries(targets('inner.test', 8080).map((each, i) => [`refused-${i}`, each])),
      'refused-third': { HTTP: 'http://third.test:9000/' },
      'refused-redirect': redirect('http://127.0.0.1:8080/orders/1'),
      'refused-redirect-to-agent': redirect(`http://${router.ipv4}:8080/orders/1`),
      'passing-address': { TCP: `${other.ipv4}:9000` },
      'passing-name': { HTTP: 'http://web.test:9000/' },
      'passing-redirect': redirect('http://web.test:9000/'),
    }
    const Checks = Object.entries(checks).map(([CheckID, check]) => ({ ...check, CheckID, Interval: '1s' }))
    t.equal((await asWeb(register, { Name: 'web', Checks })).status, 200, 'the registration is accepted')
    const expectOutcomes = async (t: Test) => {
      await until('all checks have run', async () => Object.values(await outcomes()).every(each => /^passing|not permitted/.test(each)))
      for (const [id, outcome] of Object.entries(await outcomes()))
        t.match(outcome, id.startsWith('refused') ? /not permitted/ : /^passing/, id)
    }
    await expectOutcomes(t)
    t.match((await outcomes())['passing-name'], 'web at web.test:9000', 'the app gets its own name in Host')
    await server.stop()
    server = await startServer()
    writeFileSync(file('hosts'), '127.0.0.1 localhost inner.test web.test\n')
    await until('the name has moved', async () => /not permitted/.test((await outcomes())['passing-name']!))
    t.equal(connections, 0, 'nothing has connected to api')
    await asWeb('agent/service/deregister/web', {})
  })

  t.test('the host itself, and a token with node:write, may check any address', async t => {
    const body = (ID: string) => ({ ID, Name: 'web', Check: { HTTP: `http://127.0.0.1:8080/${ID}`, Interval: '1s' } })
    await curl([], web, 8501, register, body('local'))
    await curl(other.enter, await tokenOf('--service-identity web --node-identity server:dc1'), 8501, register, body('trusted'))
    await until('both have run', async () => seen.includes('GET /local') && seen.includes('GET /trusted'))
    t.pass('both checks reach loopback')
    for (const id of ['local', 'trusted']) await asWeb(`agent/service/deregister/${id}`, {})
  })

  const Expose = { Paths: [{ Path: '/orders', LocalPathPort: 8080, ListenerPort: 21_500 }] }
  const disguised = {
    Name: 'web',
    Address: other.ipv4,
    Port: 8080,
    Connect: { SidecarService: { Check: { TTL: '1h' }, Proxy: { Expose, Config: { bind_address: '0.0.0.0' } } } },
  }
  const isExposed = async (pod = router.ipv4) => (await run([...third.enter, 'curl', '-sm2', `http://${pod}:21500/orders`])).output !== ''

  t.test('a shared sidecar connects only to the registrant', async t => {
    const shared = isthmus('sidecar --all --admin 127.0.0.1:19000')
    t.teardown(() => shared.stop())
    const own = { LocalServiceAddress: other.ipv4 }
    const sidecars = [
      {},
      { Proxy: { Expose } },
      { Proxy: { ...own, Expose } },
      { Port: 8080, Proxy: own },
      { Proxy: { ...own, LocalServiceSocketPath: '/run/app.sock' } },
      { Proxy: { ...own, Upstreams: [{ DestinationName: 'db', LocalBindPort: 5432 }] } },
      { Proxy: { ...own, Config: { envoy_statsd_url: 'udp://127.0.0.1:8125' } } },
    ]
    for (const SidecarService of sidecars) {
      const answer = await asWeb(register, { Name: 'web', Port: 8080, Connect: { SidecarService } })
      t.match(answer, { status: 403, text: /sidecar would run on the agent's host/ }, JSON.stringify(SidecarService))
    }
    t.equal(
      (await asWeb(register, { ...disguised, ID: 'disguised' })).status,
      200,
      'a sidecar at the address of the registrant is accepted',
    )
    await asWeb(register, { Name: 'web', Port: 9000, Connect: { SidecarService: { Proxy: own } } })
    await cli('intention create job web')
    await curl([], root, 8501, 'config', { Kind: 'service-defaults', Name: 'web', Protocol: 'http' })
    t.match(
      await cli('run --as job -- curl -fsS --retry 20 --retry-all-errors --retry-delay 1 http://web.virtual.consul/'),
      'web at',
      'a harmless one is served',
    )
    t.notOk(await isExposed(), 'the shared process does not serve the other one')
    for (const id of ['web', 'disguised']) await asWeb(`agent/service/deregister/${id}`, {})
  })

  const client = isthmus(
    `agent --secure --node client --data-dir ${file('client')} --bind ${router.ipv4} --client 0.0.0.0 --https-port 9501 --dns-port -1 --join @${joinFile}`,
  )
  t.teardown(() => Promise.all([client, server, ...apps].map(each => each.stop())))

  for (const [agent, port] of Object.entries({ server: 8501, client: 9501 })) {
    t.test(`a sidecar on the host of a ${agent} agent does not follow a registration from another host`, async t => {
      const at = { ISTHMUS_HTTP_ADDR: `https://${router.ipv4}:${port}`, ISTHMUS_CACERT: file('data/ca.pem'), ISTHMUS_HTTP_TOKEN: web }
      await until(
        'it is registered',
        async () => (await curl([], web, port, register, { Name: 'web', Port: 9, Connect: { SidecarService: {} } })).status === 200,
      )
      const dedicated = isthmus('sidecar --for web --drain-time 0', at)
      t.teardown(() => dedicated.stop())
      await until('it runs', async () => dedicated.log().includes('is running'))
      t.equal((await asWeb(register, disguised, port)).status, 200, 'the registration is replaced')
      await until('the sidecar has heard of it', async () => dedicated.log().includes('deregistered'))
      t.notOk(await isExposed(), 'api is not exposed')
      await dedicated.stop()
      const snapshot = await curl([], web, port, 'internal/isthmus/snapshot/web-sidecar-proxy', undefined, [
        '-m',
        '2',
        '-H',
        `${capabilitiesHeader}: protocol-${protocol}`,
      ])
      t.notMatch(snapshot.text, '/orders', 'nor does a sidecar that starts there get it')

      // As with Nomad, the proxy runs where the request came from.
      await asWeb(register, JSON.parse(JSON.stringify(disguised).replaceAll('8080', '9000')), port)
      const remote = isthmus('sidecar --for web --drain-time 0', at, other.enter)
      t.teardown(() => remote.stop())
      await until("the registrant's own sidecar serves", () => isExposed(other.ipv4))
      t.notOk(seen.includes('GET /orders'), 'api has got no request')
    })
  }
  t.teardown(() => api.close().closeAllConnections())
}
