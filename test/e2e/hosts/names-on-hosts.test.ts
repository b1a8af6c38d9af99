/** DNS and cached reads on another host, with real processes: how soon changes arrive, and what is answered while the server is killed, stopped or replaced. */
import { execFile, spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { dig } from '../../agent/mesh/dns/client.ts'
import { startRecursor } from '../../agent/mesh/dns/recursor.ts'
import { freePorts } from '../../support/free-ports.ts'
import { ownNow } from '../../support/own-time.ts'
import { call, cliPath, ClusterProcess, start, until } from '../../support/processes.ts'
import { checkSpeed } from '../../support/speed.ts'

t.setTimeout(600_000)

const server = await ClusterProcess.startInsecure('dc1')
t.teardown(() => server.stop())
const recursor = await startRecursor()
t.teardown(() => recursor.close())
const [http, dns] = (await freePorts(2)) as [number, number]
const tokenFile = join(server.directory, 'join-token')
writeFileSync(tokenFile, (await server.cli('join-token', 'create')).stdout)
const config = {
  node_name: 'app-1',
  bind_addr: '127.0.0.1',
  data_dir: join(server.directory, 'app-1'),
  ports: { http, dns },
  recursors: [`127.0.0.1:${recursor.port}`],
  dns_config: { service_ttl: { '*': '7s' } },
}
const node = start(process.execPath, [cliPath, 'agent', '--hcl', JSON.stringify(config), '--join', `@${tokenFile}`])
t.teardown(() => node.stop('SIGKILL'))
await until('the node is up', async () => (await call(http, '/v1/agent/self')).status === 200)

const check = (status: string) => ({ CheckID: 'c', Name: 'c', ServiceID: 'db', Status: status })
const register = (name: string, status = 'passing') =>
  server.api('PUT', '/v1/catalog/register', {
    Node: 'n',
    Address: '10.0.0.1',
    Service: { ID: 'db', Service: name, Port: 5432 },
    Check: check(status),
  })
const answered = async (name: string) => {
  const { rcode, answer } = await dig(dns, name, 'A')
  return [rcode, ...answer].join(' ')
}
const found = 'NOERROR db.service.consul. 7 A 10.0.0.1'

t.test('dig is answered with the settings of the host, and a change of health arrives at once', async t => {
  t.equal((await register('db')).status, 200)
  t.equal(await answered('db.service.consul'), found)
  const took: number[] = []
  for (let i = 0; i < 10; i++) {
    const status = i % 2 === 0 ? 'critical' : 'passing'
    await register('db', status)
    const began = performance.now()
    const wanted = status === 'critical' ? 'NXDOMAIN' : found
    await until('the answer changes', async () => (await answered('db.service.consul')) === wanted, undefined, 0)
    took.push(performance.now() - began)
  }
  took.sort((a, b) => a - b)
  checkSpeed(t, 'a change arrives, p50', took[5]!, 100)
  if (spawnSync('dig', ['-v']).error) return t.comment('dig is not installed')
  const ask = async (...args: string[]) => (await promisify(execFile)('dig', ['@127.0.0.1', '-p', String(dns), ...args])).stdout.trim()
  t.equal(await ask('+short', 'db.service.consul', 'SRV'), '1 1 5432 n.node.dc1.consul.')
  t.equal(await ask('+short', '+tcp', '-x', '10.0.0.1'), 'n.node.dc1.consul.')
  t.equal(await ask('+short', 'www.example.com'), '192.0.2.53')
  t.match(await ask('+nocookie', '+bufsize=1400', '+dnssec', 'db.service.consul'), /EDNS: version: 0, flags:; udp: 1400/)
})

t.test('an ingress name follows the entry and the health of the gateway', async t => {
  const expose = (Name: string) =>
    server.api('PUT', '/v1/config', { Kind: 'ingress-gateway', Name: 'edge', Listeners: [{ Port: 80, Services: [{ Name }] }] })
  const gateway = (Status: string) =>
    server.api('PUT', '/v1/catalog/register', {
      Node: 'g',
      Address: '10.0.0.2',
      Service: { Kind: 'ingress-gateway', Service: 'edge', Port: 8443 },
      Check: { Name: 'g', Status },
    })
  const served = 'NOERROR shop.ingress.consul. 7 A 10.0.0.2'
  t.equal(await answered('shop.ingress.consul'), 'NXDOMAIN')
  await gateway('passing')
  const steps = [
    [() => expose('shop'), served],
    [() => gateway('critical'), 'NXDOMAIN'],
    [() => gateway('passing'), served],
    [() => expose('other'), 'NXDOMAIN'],
  ] as const
  for (const [change, wanted] of steps) {
    await change()
    await until(`the answer is ${wanted}`, async () => (await answered('shop.ingress.consul')) === wanted)
  }
})

t.test('while the server is away, names and cached reads are answered, and the rest fails after 7 seconds', async t => {
  const read = () => call(http, '/v1/health/service/db?cached')
  await read()
  t.match(await read(), { status: 200, headers: { 'x-cache': 'HIT', age: '0' } })
  await server.killAgent()
  t.equal(await answered('db.service.consul'), found)
  t.match(await read(), { status: 200, headers: { 'x-cache': 'HIT' } })
  await until('a name that was never asked for fails', async () => (await answered('other.service.consul')) === 'SERVFAIL')
  t.match(await answered('www.example.com'), /^NOERROR/)
  t.match(await call(http, '/v1/kv/a'), { status: 500, text: /^No known Consul servers/ })
  await server.restartAgent()
  await register('db', 'critical')
  await until('the change is known', async () => (await answered('db.service.consul')) === 'NXDOMAIN')
  await until('the read is up to date', async () => {
    const { headers, json } = await read()
    return headers['age'] === '0' && (json as { Checks: { Status: string }[] }[])[0]!.Checks.some(each => each.Status === 'critical')
  })
})

t.test('while the server stands still, known names are answered at once, and others after a moment', async t => {
  await register('db')
  await until('the name is known', async () => (await answered('db.service.consul')) === found)
  server.agent.child.kill('SIGSTOP')
  t.teardown(() => server.agent.child.kill('SIGCONT'))
  const began = ownNow()
  for (let i = 0; i < 50; i++) if ((await answered('db.service.consul')) !== found) t.fail('a known name is not answered')
  checkSpeed(t, '50 known names', ownNow() - began, 1500)
  t.equal((await dig(dns, 'third.service.consul', 'A')).rcode, 'SERVFAIL', 'a new name fails')
  server.agent.child.kill('SIGCONT')
  await until('new names are answered again', async () => (await answered('third.service.consul')) === 'NXDOMAIN')
})
