// One name with several ports, through every way of calling by name: docs/call-by-name.md#several-ports-under-one-name.
import { writeFileSync } from 'node:fs'
import t from 'tap'
import { until } from '../support/processes.ts'
import { startTwoClusters } from '../support/scenes/two-clusters.ts'
import { asUser, enterNetwork, run } from './network.ts'

if (enterNetwork()) {
  writeFileSync('/etc/resolv.conf', 'nameserver 127.0.0.10\n')
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const { east } = scene
  const web = asUser(1001)
  const write = (entry: object) => east.api('PUT', '/v1/config', entry)
  const VirtualPorts = [
    { Port: 80, Service: 'api' },
    { Port: 22, Service: 'db' },
  ]
  await east.cli('import', 'api@west', '--for', 'web', '--host', 'git.west.example:80')
  await east.cli('import', 'db@west', '--for', 'web', '--host', 'Git.West.example.:22')
  await write({ Kind: 'sameness-group', Name: 'all', DefaultForFailover: true, IncludeLocal: true, Members: [{ Peer: 'west' }] })
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await write({ Kind: 'service-defaults', Name: 'git', VirtualPorts })
  await write({ Kind: 'service-defaults', Name: 'web', Mode: 'transparent' })
  const redirect = 'connect redirect-traffic --dns --service web --app-uid 1001 --proxy-uid 0'.split(' ')
  await until('web listens', async () => (await east.cli(...redirect)).stderr === '')

  const asWeb = async (...words: string[]) => (await east.cli('run', '--as', 'web', '--', ...words)).stdout
  const tunnel = (host: string, port: number) =>
    `exec 3<>/dev/tcp/127.0.0.1/\${http_proxy##*:}; printf 'CONNECT ${host}:${port} HTTP/1.1\\r\\nHost: a\\r\\n\\r\\nHost: a\\n' >&3; head -3 <&3`
  // Both apps answer a request: api with JSON, and db with the request in capitals.
  const node = (host: string, port: number) =>
    `net.connect(${port}, '${host}').on('error', e => console.log(e.message)).on('data', d => { console.log(String(d)); process.exit() })` +
    `.write('GET / HTTP/1.1\\r\\nHost: ${host}\\r\\n\\r\\n')`
  const ways = {
    'a captured connection': async (host: string, port: number) => (await run([...web, process.execPath, '-e', node(host, port)])).output,
    'the HTTP proxy': (host: string, port: number) =>
      port === 22 ? asWeb('bash', '-c', tunnel(host, port)) : asWeb('curl', '-s', `http://${host}:${port}/`),
    'a Node program': (host: string, port: number) => asWeb(process.execPath, '-e', node(host, port)),
  }
  const [fromApi, fromDb] = [/"app":"api"/, /HOST: /]
  const captured = ways['a captured connection']
  await until('the names work', async () => fromApi.test(await captured('git.virtual.consul', 80)))

  for (const host of ['git.west.example', 'git.virtual.consul'])
    for (const [way, call] of Object.entries(ways))
      t.test(`${way} reaches the service of each port of ${host}`, async t => {
        const [http, tcp, other] = await Promise.all([80, 22, 23].map(port => call(host, port)))
        t.match(http, fromApi, 'port 80 leads to api')
        t.match(tcp, fromDb, 'port 22 leads to db')
        const refusal = `${host} has no port 23; it has 22 (db`
        t.match(other, call === captured ? 'ECONNRESET' : refusal, 'any other port is refused')
      })

  t.test('the ports also apply at the address that the agent gives out', async t => {
    const dig = ['dig', '+short', '@127.0.0.1', '-p', String(east.ports.dns), 'git.virtual.consul']
    const former = (await run(dig)).output.trim()
    t.match(await captured(former, 22), fromDb, 'a name without instances has an address')
    await east.api('PUT', '/v1/agent/service/register', { Name: 'git', Port: 9, Connect: { SidecarService: {} } })
    const present = (await run(dig)).output.trim()
    t.not(present, former, 'its first instance gives it another')
    await until('the new address has the ports', async () => fromDb.test(await captured(present, 22)))
    t.match(await captured(former, 22), fromDb, 'and the former one keeps them')
  })

  t.test("a peer's name ignores the ports of the local name", async t => {
    await write({ Kind: 'service-defaults', Name: 'db', VirtualPorts: [{ Port: 80, Service: 'api' }] })
    await until('db has ports', async () => fromApi.test(await captured('db.virtual.consul', 80)))
    t.match(await captured('db.virtual.west.consul', 80), fromDb, "the peer's name leads to its service at every port")
    t.match(await captured('git.virtual.consul', 22), fromDb, "and a port's service is not mapped again")
  })

  t.test('resolve, why and status show the ports', async t => {
    const output = async (line: string) => {
      const { stdout, stderr } = await east.cli(...line.split(' '))
      return stdout + stderr
    }
    t.equal(await output('resolve git.west.example'), 'git.west.example:22 db@west\ngit.west.example:80 api@west\n')
    t.equal(await output('resolve ssh://git.west.example'), 'db@west\n', "a URL has its scheme's port")
    t.equal(await output('resolve git.virtual.consul:80'), 'api\n')
    t.match(await output('resolve git.west.example:23'), /refuses calls to port 23.*:22 db@west/s)
    t.match(await output('why web ssh://git.west.example'), 'git.west.example:22 is an imported host of db@west')
    t.match(await output('why web http://git.virtual.consul'), 'git.virtual.consul:80 leads to api')
    t.match(await output('why web http://git.west.example:23'), 'git.west.example has no port 23')
    t.match(await output('status'), /git\.west\.example:22.*git\.virtual\.consul:22 +db/s)
  })

  t.test("a write names a port's unknown service, and a drain the services of all ports", async t => {
    const { headers } = await write({
      Kind: 'service-defaults',
      Name: 'typo',
      VirtualPorts: [...VirtualPorts, { Port: 1, Service: 'apii' }],
    })
    t.equal(headers['x-isthmus-note'], 'port 1 leads to apii, which has no instance in the mesh')
    t.match((await east.cli('drain', 'git', '--dry-run')).stdout, 'routed to api, db')
  })

  t.test("revoking one port's service leaves the other", async t => {
    await east.cli('unimport', 'db@west')
    t.match(await captured('git.west.example', 22), 'ECONNRESET', 'its port is refused')
    t.match(await captured('git.west.example', 80), fromApi, 'and the other is served')
  })
}
