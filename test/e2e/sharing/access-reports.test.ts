// A command that ends or restores access says which proxies enforce it and what stays open. Each advised command is run, and real calls follow.
import { generateKeyPairSync } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { readAccessHeader } from '../../../src/wire/sharing/access-report.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsProc } from '../../support/needs.ts'
import { call, ClusterProcess, until, type Running } from '../../support/processes.ts'
import { startRelay } from '../../support/network/relay.ts'
import { eastName, exchange, peer, startTwoClusters } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)

const encrypt = Buffer.alloc(32, 7).toString('base64')
const scene = await startTwoClusters({ config: { server: true, encrypt }, proxyFlags: { api: ['--workers', '2'] } })
t.teardown(() => scene.stop())
const { west } = scene
const web = `web@${eastName}`
const isthmus = (words: string) => west.cli(...words.split(' '))
const passes = async () => (await call(scene.apiPort, '/', { timeoutMs: 5000 }).catch(() => undefined))?.status === 200
const tunnels = async () => (await exchange(scene.dbPort, 'x').catch(() => '')) === 'Xbye'
const share = (callers = web) => isthmus(`share api db --with ${callers}`).then(() => until('calls pass', passes))

const openRestrictions = async () => (await isthmus('status')).stdout.match(/The restrictions of .*/g) ?? []
const childrenOf = (pid: number) => readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(' ').map(Number)

/** Runs each command that the output advises to end an access. */
async function followAdvice(output: string): Promise<void> {
  for (const [, command] of output.matchAll(/To end it: isthmus (.*)/g)) await isthmus(command!.replaceAll("'", ''))
}

async function whileFrozen<T>({ child }: Running, work: () => Promise<T>): Promise<T> {
  child.kill('SIGSTOP')
  return work().finally(() => child.kill('SIGCONT'))
}

t.test('no call passes once a request has reported its change as enforced', async t => {
  const denial = { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Peer: eastName, Action: 'deny' }] }
  const requests: [method: string, path: string, body?: object][] = [
    ['PUT', '/v1/config', denial],
    ['DELETE', '/v1/config/service-intentions/api'],
    ['DELETE', '/v1/config/exported-services/default'],
    ['PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'db', Consumers: [{ Peer: eastName }] }] }],
    ['DELETE', `/v1/peering/${eastName}`],
  ]
  for (const [method, path, body] of requests) {
    await share()
    await Promise.all([passes(), passes(), passes(), passes()])
    const answer = await west.api(method, path, body)
    const results = await Promise.all([passes(), passes(), passes(), passes()])
    const report = readAccessHeader(String(answer.headers['x-isthmus-access']))
    t.has(report, { IsEnforced: true, Unconfirmed: { length: 0 } }, `${method} ${path} is enforced`)
    t.ok(report!.Confirmed >= 2, 'by the sidecar and the gateway')
    t.strictSame(results, [false, false, false, false], 'and the next calls fail')
    await west.api('DELETE', '/v1/config/service-intentions/api')
  }
  await until('the peering is gone', async () => (await west.api('GET', `/v1/peering/${eastName}`, undefined, true)).status === 404)
  await until('east has heard of it', async () => /TERMINATED/.test((await scene.east.api('GET', '/v1/peering/west')).text))
  await peer(scene)
})

t.test('the proxies also confirm settings and routes that can restrict calls', async t => {
  const confirmations = async (method: string, path: string, entry?: object) =>
    readAccessHeader(String((await west.api(method, `/v1/config${path}`, entry)).headers['x-isthmus-access']))?.Confirmed
  await share()
  const mesh = (await west.api('GET', '/v1/config/mesh/mesh', undefined, true)).json as object
  const TLS = { Incoming: { TLSMinVersion: 'TLSv1_3' } }
  t.equal(await confirmations('PUT', '', { ...mesh, Kind: 'mesh', TLS }), 3, 'TLS settings: all proxies')
  await west.api('PUT', '/v1/config', { ...mesh, Kind: 'mesh' })
  t.equal(await confirmations('PUT', '', { Kind: 'service-resolver', Name: 'api' }), 1, "an exported service's routes: the gateway")
  await west.api('DELETE', '/v1/config/service-resolver/api')
  t.equal(await confirmations('PUT', '', { Kind: 'service-resolver', Name: 'local' }), undefined, 'other routes: none')

  const jwk = generateKeyPairSync('ec', { namedCurve: 'P-256' }).publicKey.export({ format: 'jwk' })
  const provider = {
    Kind: 'jwt-provider',
    Name: 'idp',
    Meta: { 'isthmus-any-audience': 'true' },
    JSONWebKeySet: { Local: { JWKS: btoa(JSON.stringify({ keys: [jwk] })) } },
  }
  await west.api('PUT', '/v1/config', provider)
  const Sources = [{ Name: 'job', Action: 'allow' }]
  await west.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources, JWT: { Providers: [{ Name: 'idp' }] } })
  t.equal(await confirmations('PUT', '', { ...provider, Issuer: 'other' }), 1, 'a JWT provider: the sidecars that use it')
  await west.api('DELETE', '/v1/config/service-intentions/api')
})

t.test('unshare lists the access that remains, with the command that ends it', async t => {
  await share(`${web},*@${eastName}`)
  const { code, stderr } = await isthmus(`unshare db --with ${web}`)
  t.equal(code, 0)
  t.match(stderr, `Still open: *@${eastName} may call db`, 'the other share of db')
  t.match(stderr, `Still open: ${eastName} keeps its shares of api.`, "the peer's other services")
  await followAdvice(stderr)
  t.strictSame([await passes(), await tunnels()], [false, false], 'the advice ends all of it')
  await west.api('DELETE', '/v1/config/service-intentions/api')
  await west.api('DELETE', '/v1/config/service-intentions/db')
})

t.test('unshare fails if one of its names is mistyped or empty', async t => {
  await share()
  t.match(await isthmus(`unshare api dbb --with ${web}`), { code: 1, stderr: /keeps its shares of db.*nothing was revoked for dbb/s })
  t.match(await west.cli('unshare', 'db', '--with', ''), { code: 1, stderr: /Write it as/ })
  t.match(await isthmus(`unshare api db --with ${web}`), { code: 0, stderr: /Warning: nothing was revoked for api/ }, 'nothing stays open')
})

t.test("a local source that is spelled like a peer's caller neither looks like a denial nor blocks the entry", async t => {
  await isthmus(`share api --with ${web} --for 1h`)
  const denial = await west.api('PUT', `/v1/connect/intentions/exact?source=${web}&destination=api`, { Action: 'deny' }, true)
  t.match(denial, { status: 400, text: /names a caller of the peer/ })
  const { Sources } = (await west.api('GET', '/v1/config/service-intentions/api')).json as { Sources: object[] }
  await scene.intentions('api', [...Sources, { Name: web, Action: 'deny' }])
  t.match(await isthmus(`unshare api --with ${web}`), { code: 0 })
  await west.api('DELETE', '/v1/config/service-intentions/api')
})

t.test('unshare fails and names a proxy that is frozen', async t => {
  await share(`${web},job@${eastName}`)
  await whileFrozen(west.proxies.get('db')!, async () => {
    const named = /Not confirmed: the sidecar of db on west-1 is connected, but has not confirmed/
    t.match(await isthmus(`share db --with ${web} --for 1h`), { code: 1, stderr: /may still apply the former ones/ }, 'narrower terms')
    t.match(await isthmus(`unshare db --with ${web}`), { code: 1, stderr: named }, 'only the sidecar tells callers apart')
    t.match(await isthmus(`unshare db --with ${web}`), { code: 1, stderr: named }, 'a repetition checks again')
    t.match(await isthmus(`unshare db --peer ${eastName}`), { code: 0, stderr: named }, 'the gateway refuses the whole peer')
    const stale = `Still open: a sidecar of db that has not confirmed may admit callers of ${eastName} whose access was revoked`
    t.match(
      await isthmus(`share db --with other@${eastName}`),
      { code: 0, stderr: stale },
      'a new export lets former callers reach it again',
    )
    t.equal((await isthmus(`unshare db --peer ${eastName}`)).code, 0, 'the advised command ends that')
    t.match(await isthmus('intention create --deny job db'), { code: 1, stderr: named }, 'a denial fails, too')
    t.match(await isthmus('intention create --replace job db'), { code: 0, stderr: named }, "Consul's other commands warn")
    t.match(await isthmus('intention create --deny --replace job db'), { code: 1, stderr: named }, 'a denial that replaces it fails')
  })
  await whileFrozen(west.proxies.get('gateway')!, async () =>
    t.match(await isthmus(`unshare api --peer ${eastName}`), { code: 1, stderr: /Not confirmed: the gateway mesh-gateway on west-1/ }),
  )
})

t.test('a restriction that a proxy has not confirmed is a problem until it has, also after a crash of the agent', async t => {
  await share(`${web},job@${eastName}`)
  await until('earlier restrictions hold', async () => (await openRestrictions()).length === 0)
  await whileFrozen(west.proxies.get('db')!, async () => {
    const denial = { Kind: 'service-intentions', Name: 'db', Sources: [{ Name: 'web', Peer: eastName, Action: 'deny' }] }
    const request = west.api('PUT', '/v1/config', denial).catch(() => undefined)
    await until('status names it', async () => (await openRestrictions()).length > 0)
    await west.killAgent()
    await request
    await west.restartAgent()
    t.match(await isthmus('check'), { code: 1, stdout: /The restrictions of "config write db" do not hold on west-1: the sidecar of db/ })
  })
  await t.resolves(
    until('the problem has ended', async () => (await openRestrictions()).length === 0),
    'it ends by itself',
  )
  for (const name of ['api', 'db']) await west.api('DELETE', `/v1/config/service-intentions/${name}`)
})

t.test('a revocation that only the gateway enforces is a problem once the service is exported again', async t => {
  await share()
  await until('earlier restrictions hold', async () => (await openRestrictions()).length === 0)
  await whileFrozen(west.proxies.get('db')!, async () => {
    await isthmus(`unshare db --peer ${eastName}`)
    await until('the gateway alone is enough', async () => (await openRestrictions()).length === 0)
    await isthmus(`share db --with other@${eastName}`)
    t.match(await openRestrictions(), [/"unshare db" do not hold on west-1: the sidecar of db/])
  })
  await isthmus(`unshare db --peer ${eastName}`)
})

t.test('a sidecar that is down is named, because it may start from its cache', async t => {
  const [Port] = await freePorts(1)
  await west.api('PUT', '/v1/agent/service/register', { Name: 'idle', Port, Connect: { SidecarService: {} } })
  await isthmus(`share idle --with a@${eastName},b@${eastName}`)
  const { code, stderr } = await isthmus(`unshare idle --with a@${eastName}`)
  t.equal(code, 0, 'no call passes now')
  await isthmus(/the sidecar of idle on west-1 is down.* isthmus (.*)/.exec(stderr)![1]!)
  t.notMatch((await isthmus(`unshare idle --with b@${eastName}`)).stderr, 'Not confirmed', 'the advised command dismisses it')
})

t.test('behind a client agent, each process of a proxy must confirm, and a cut link is named', { skip: needsProc() }, async t => {
  const link = await startRelay(t, west.ports.server)
  const node = await ClusterProcess.startInsecure('west', {
    node_name: 'far',
    server: false,
    retry_join: [`127.0.0.1:${link.port}`],
    encrypt,
  })
  t.teardown(() => node.stop())
  const [Port] = await freePorts(1)
  await node.api('PUT', '/v1/agent/service/register', { Name: 'jobs', Port, Connect: { SidecarService: {} } })
  const sidecar = await node.proxy('jobs', 'sidecar', '--for', 'jobs', '--workers', '2')
  await until('it is healthy', async () => (await west.api('GET', '/v1/health/connect/jobs?passing')).text.length > 5)
  await isthmus(`share jobs --with a@${eastName},b@${eastName},c@${eastName},d@${eastName}`)
  t.match(await isthmus(`unshare jobs --with a@${eastName}`), { code: 0, stderr: /Confirmed by 2 proxies/ })

  const worker = childrenOf(sidecar.child.pid!).at(-1)!
  process.kill(worker, 'SIGSTOP')
  const withFrozenWorker = await isthmus(`unshare jobs --with b@${eastName}`)
  process.kill(worker, 'SIGCONT')
  t.match(withFrozenWorker, { code: 1, stderr: /Not confirmed: the sidecar of jobs on far/ }, 'one frozen worker')

  await node.killAgent()
  const withoutAgent = await isthmus(`unshare jobs --with c@${eastName}`)
  t.match(withoutAgent, { code: 1, stderr: /Not confirmed: the sidecar of jobs on far/ }, 'a sidecar that has lost its agent')
  t.match((await isthmus('status')).stdout, '"unshare jobs" do not hold on far', 'which stays a problem')
  await sidecar.stop()
  await until('the node has failed', async () => /far .* failed/.test((await isthmus('members')).stdout))
  t.match((await isthmus('force-leave --prune far')).stderr, /far may have a certificate of jobs\. .* valid until 20/)
  t.match(await isthmus(`unshare jobs --peer ${eastName}`), { code: 0, stderr: /^(?!.*Not confirmed)/s }, 'a removed node is not awaited')
  await until('its problem has ended', async () => !(await isthmus('status')).stdout.includes('do not hold on far'))
})

t.test('a dead connection of a proxy does not count against its new one, or after its node was removed', async t => {
  const link = await startRelay(t, west.ports.http)
  const flags = ['--as', 'cron', '--node', 'cron--far', '--port', String(west.ports.http), '--http-addr', `127.0.0.1:${link.port}`]
  const sidecar = await west.proxy('cron', 'sidecar', ...flags)
  await isthmus(`share cron --with a@${eastName},b@${eastName},c@${eastName}`)
  const isConfirmed = { code: 0, stderr: /^(?!.*Not confirmed)/s }
  link.silence()
  link.resume()
  await until('it has reconnected', async () => sidecar.log().includes('following the agent again'))
  t.match(await isthmus(`unshare cron --with a@${eastName}`), isConfirmed)
  link.silence()
  await sidecar.stop('SIGKILL')
  await isthmus('force-leave cron--far')
  t.match(await isthmus(`unshare cron --with b@${eastName}`), isConfirmed, 'a host that was switched off')
  await isthmus(`unshare cron --peer ${eastName}`)
})

t.test('a restore names the access that returns', async t => {
  await share()
  const backup = join(west.directory, 'backup.snap')
  await isthmus(`snapshot save ${backup}`)
  for (const service of ['api', 'db']) await isthmus(`config delete --kind service-intentions --name ${service}`)
  await isthmus('intention create --deny stray api')
  await west.api('PUT', '/v1/config', { Kind: 'mesh', TransparentProxy: { MeshDestinationsOnly: true } })
  const { stdout } = await isthmus(`snapshot restore ${backup}`)
  t.match(stdout, /Confirmed by 3 proxies/)
  for (const service of ['api', 'db']) t.match(stdout, `Open again: ${web} may call ${service}`, `the share of ${service}`)
  t.match(stdout, 'Open again: stray may call api by the default policy', 'the denial that is gone')
  t.match(stdout, /Open again: restrictions .* are gone: mesh\/mesh/, 'the other restriction')
  await until('calls pass again', passes)
  await followAdvice(stdout)
  t.strictSame([await passes(), await tunnels()], [false, false], 'the advice ends them')
  t.match((await isthmus('intention check stray api')).stdout, 'Denied')
  t.notMatch((await isthmus(`snapshot save ${backup}`).then(() => isthmus(`snapshot restore ${backup}`))).stdout, 'Open again')
})

t.test('offboarding leaves nothing for the next peering of that name', async t => {
  await share()
  await isthmus(`peering limit --name ${eastName} --rate 100/s`)
  await isthmus('share api --with web@other')
  t.match(await isthmus(`peering offboard --name ${eastName} --dry-run`), { code: 0, stdout: /- peering partner-east.*Dry run/s })
  t.ok(await passes(), 'the dry run changes nothing')
  t.match(await isthmus(`peering offboard --name ${eastName}`), { code: 0, stderr: /^Confirmed by 3 proxies\.\n(Now refused: .*\n){2}$/ })
  t.strictSame([await passes(), await tunnels()], [false, false], 'no call passes')
  const entries = await Promise.all(['exported-services', 'service-intentions', 'mesh'].map(kind => west.api('GET', `/v1/config/${kind}`)))
  t.notMatch(entries.map(each => each.text).join(), eastName, 'no entry names the peer')
  t.match((await isthmus('share')).stdout, 'web@other', 'another peer keeps its share')
  await until('it is gone', async () => /there is no peering/.test((await isthmus(`peering offboard --name ${eastName}`)).stderr))
  await isthmus('peering generate-token --name other')
  t.match((await isthmus('peering delete --name other')).stderr, /Still open: the exports and intentions for other stay.* peering offboard/)
})
