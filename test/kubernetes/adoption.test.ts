// The reports of pods become suggested intentions, events and lines of `check`, and each advised fix ends its finding.
import { execFileSync } from 'node:child_process'
import t, { type Test } from 'tap'
import { parseAllDocuments } from 'yaml'
import { InternalClient } from '../../src/api-client/internal-client.ts'
import { corePath, type CustomResource } from '../../src/kubernetes/api/objects.ts'
import { Reporter } from '../../src/kubernetes/pod/reporter.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { managementAuthorizer } from '../../src/mesh/acl/authorizer.ts'
import type { Decision } from '../../src/mesh/authorization/authorize.ts'
import { serviceId } from '../../src/mesh/names/spiffe.ts'
import { observedPath } from '../../src/wire/proxies/observed.ts'
import { isthmus } from '../cli/harness.ts'
import { eventually, until } from '../support/until.ts'
import { customPath, startScene } from './scene.ts'

const allowed: Decision = { allow: true, reason: 'default', rule: '' }
const denied: Decision = { ...allowed, allow: false }
const allow = (name: string) => ({ name, action: 'allow' })
const ownedBy = (name: string) => ({
  labels: { 'pod-template-hash': 'abc' },
  ownerReferences: [{ kind: 'ReplicaSet', name: `${name}-abc`, controller: true }],
})

async function start(t: Test, mode: string) {
  const scene = await startScene(t, { allowObserve: true })
  const { api, parts, url, cluster } = scene
  const { SecretID: root } = (await (await fetch(`${url}/v1/acl/bootstrap`, { method: 'PUT' })).json()) as { SecretID: string }
  const cli = (line: string, token = root) => isthmus(line.split(' '), { env: { ISTHMUS_HTTP_ADDR: url, ISTHMUS_HTTP_TOKEN: token } })
  const label = async (value: string) => {
    api.put('/api/v1/namespaces/shop', { metadata: { labels: { 'isthmus.mesh/inject': value } } })
    await eventually(() => cluster.injectLabel('shop') === value)
  }
  await label(mode)

  async function join(service: string, { namespace = 'shop', workload = service, annotations = {} } = {}) {
    const pod = scene.addPod(namespace, service)
    pod.change({ metadata: { ...ownedBy(workload), annotations } })
    pod.setReady(true)
    const { secretId: token } = await pod.login()
    await pod.register()
    // A proxy that stays silent for 15 s is lost.
    const heartbeat = setInterval(() => parts.proxyNodes.heard(pod.node), 1000)
    t.teardown(() => clearInterval(heartbeat))
    await eventually(() => pod.status() === 'passing' && cluster.names.owns(service, namespace))
    const client = new InternalClient({ url, token, node: pod.node })
    const proxyId = `${service}-sidecar-proxy`
    /** Resolves when the server has stored what `act` has reported. */
    const report = (act: (reporter: Reporter) => void) => {
      const reporter = new Reporter(client, proxyId, silentLogger())
      act(reporter)
      return reporter.close()
    }
    const calledBy = (caller: string, decision = allowed) => report(each => each.decided(uriOf(caller), decision))
    return { ...pod, token, client, proxyId, report, calledBy }
  }

  const uriOf = (caller: string) => (caller.includes(':') ? caller : serviceId(parts.ca.trustDomain, 'east', caller))
  const addPlainPod = (namespace: string, workload: string, podIP: string) =>
    api.put(corePath(namespace, 'pods', `${workload}-abc-x`), { metadata: ownedBy(workload), spec: { containers: [] }, status: { podIP } })
  const event = (reason: string) =>
    until(`the event ${reason}`, async () => [...api.objects.values()].find(each => each['reason'] === reason))
  const problems = async (kind: string) => (await parts.traffic.whole(managementAuthorizer)).problems.filter(each => each.kind === kind)
  const problem = (kind: string) => until(`the problem ${kind}`, async () => (await problems(kind))[0])
  const gone = (kind: string) => eventually(async () => (await problems(kind)).length === 0)
  const suggest = async (flags = '', token = root) => {
    const { stdout, stderr } = await cli(`intention suggest${flags}`, token)
    return { resources: [...parseAllDocuments(stdout)].map(each => each.toJS() as CustomResource), stderr }
  }
  return { ...scene, cli, label, join, uriOf, addPlainPod, event, problems, problem, gone, suggest }
}

t.test('suggested resources allow the calls seen, in the namespace of each service', async t => {
  const { join, suggest, apply, parts } = await start(t, 'observe')
  const [api, cache] = [await join('api'), await join('cache-in-ns-staging', { namespace: 'staging' })]
  await api.calledBy('web')
  await api.calledBy(serviceId('bbbbbbbb-0000-0000-0000-000000000002.consul', 'west', 'stranger'))
  await cache.calledBy('api')
  const { resources } = await suggest()
  t.strictSame(
    resources.map(({ metadata, spec }) => ({ ...metadata, ...spec })),
    [
      { name: 'api', namespace: 'shop', destination: { name: 'api' }, sources: [allow('web')] },
      { name: 'cache-in-ns-staging', namespace: 'staging', destination: { name: 'cache-in-ns-staging' }, sources: [allow('api')] },
    ],
    'one resource for each service, without the caller of a peer',
  )
  for (const { metadata, spec } of resources) t.equal(await apply(metadata.namespace!, `serviceintentions/${metadata.name}`, spec!), 'True')
  t.match(parts.tables.configEntry('service-intentions', 'api').value, { sources: [allow('web')] }, 'the resource is applied')
  t.strictSame((await suggest()).resources, resources, 'a second run prints the same')
  t.strictSame((await suggest(' --namespace staging')).resources, [resources[1]], '--namespace selects')
  t.strictSame((await suggest('', api.token)).resources.length, 2, 'a token that may read all services sees both')
  t.strictSame((await suggest('', '')).resources, [], 'the anonymous token sees none')
})

t.test('a suggestion keeps what exists, and never overrides a denial', async t => {
  const { api: kube, join, suggest, apply } = await start(t, 'observe')
  const api = await join('api')
  for (const caller of ['web', 'banned', 'outlaw']) await api.calledBy(caller)
  await api.calledBy('prober', denied)
  await api.calledBy('revoked', { allow: true, reason: 'intention', rule: 'revoked => api' })
  const sources = [{ name: 'banned', action: 'deny' }, allow('nightly'), { ...allow('web'), peer: 'west' }]
  kube.put(customPath('shop', 'serviceintentions/mine'), { metadata: { labels: { team: 'a' } } })
  await apply('shop', 'serviceintentions/mine', { destination: { name: 'api' }, sources })
  await apply('isthmus', 'serviceintentions/all', { destination: { name: '*' }, sources: [{ name: 'outlaw', action: 'deny' }] })
  const { resources, stderr } = await suggest()
  t.strictSame(resources[0]!.metadata, { name: 'mine', namespace: 'shop', labels: { team: 'a' } }, 'the existing resource is extended')
  t.strictSame(resources[0]!.spec!['sources'], [...sources, allow('web')], 'only the caller without any intention is added')
  t.match(stderr, /outlaw has called api, and an intention denies that/)
  t.match(stderr, /prober has called api, and was denied.*\n.*--denied/)
  t.strictSame(
    (await suggest(' --denied')).resources[0]!.spec!['sources'],
    [...sources, ...['prober', 'revoked', 'web'].map(allow)],
    '--denied adds the callers that only the default denies',
  )
})

t.test('a suggested resource combines with the intentions of commands', async t => {
  const { join, suggest, apply, cli, parts } = await start(t, 'observe')
  const api = await join('api')
  for (const caller of ['web', 'banned']) await api.calledBy(caller)
  const entries = [
    {
      Kind: 'jwt-provider',
      Name: 'sso',
      Meta: { 'isthmus-any-audience': 'true' },
      JSONWebKeySet: { Remote: { URI: 'https://127.0.0.1:1/keys' } },
    },
    { Kind: 'service-defaults', Name: 'api', Protocol: 'http' },
    { Kind: 'service-intentions', Name: 'api', JWT: { Providers: [{ Name: 'sso' }] }, Sources: [{ Name: 'banned', Action: 'deny' }] },
  ]
  await cli(`config write ${t.testdir({ 'entries.json': JSON.stringify(entries) })}/entries.json`)
  const { resources } = await suggest()
  t.strictSame(resources[0]?.spec!['sources'], [allow('web')], 'the source of the command is not copied')
  t.match(await apply('shop', 'serviceintentions/api', resources[0]!.spec!), /^True/)
  const { sources, jwt } = parts.tables.configEntry('service-intentions', 'api').value!
  t.strictSame(sources.map(each => `${each.name} ${each.action}`).sort(), ['banned deny', 'web allow'], 'and remains')
  t.match(jwt, { providers: [{ name: 'sso' }] }, 'as does the required token')
})

t.test('a suggestion does not replace a resource of the same name about another service', async t => {
  const { join, suggest, apply } = await start(t, 'observe')
  await (await join('api')).calledBy('web')
  await apply('shop', 'serviceintentions/api', { destination: { name: 'db' }, sources: [allow('api')] })
  t.equal((await suggest()).resources[0]!.metadata.name, 'api.callers')
})

t.test('each plaintext caller is listed with its fix, until that is done', async t => {
  const { join, suggest, addPlainPod, addService } = await start(t, 'observe')
  const [api, worker] = [await join('api'), await join('worker')]
  addService('shop', 'api')
  addPlainPod('shop', 'web', '127.3.0.1')
  addPlainPod('legacy', 'billing', '127.3.0.2')
  addPlainPod('monitoring', 'prometheus', '127.3.0.3')
  await api.report(each => {
    for (const address of ['::ffff:127.3.0.1', '127.3.0.2', '127.9.9.8', '127.9.9.9']) each.plaintext(address, 8080, false)
    each.plaintext('127.3.0.3', 9102, false)
    each.plaintext(worker.address, 7000, false)
  })
  const { stderr } = await suggest()
  t.match(
    stderr,
    /8080 of deployment\/api in shop accepted plaintext from deployment\/web in shop.*\n.*mesh: kubectl rollout restart deployment\/web -n shop/,
  )
  t.match(stderr, /from deployment\/billing in legacy.*\n.*namespace legacy isthmus.mesh\/inject=observe; kubectl rollout restart/)
  t.match(stderr, /from deployment\/prometheus in monitoring.*\n.*exclude-inbound-ports":"8080,9102"/)
  t.match(stderr, /from deployment\/worker in shop. No Service targets that port.*\n.*add \{ name: tcp-7000, port: 7000 \}/)
  t.equal(stderr.match(/from a node or a client outside the cluster/g)?.length, 1, 'outside addresses share a line')

  await join('web')
  addService('shop', 'api-admin', { selector: { app: 'api' }, ports: [{ port: 7000, targetPort: 7000 }] })
  await eventually(async () => !/deployment\/(?:web|worker)/.test((await suggest()).stderr))
  t.match((await suggest()).stderr, /billing/, 'the other callers remain')
})

t.test('check warns of observe, and fails while a frontend refuses its callers', async t => {
  const { join, addService, label, cli, event, problem, gone } = await start(t, 'observe')
  const frontend = await join('frontend')
  addService('shop', 'frontend', { type: 'NodePort' })
  t.match((await problem('plaintext-allowed')).text, /shop is in the mode observe.*bypasses all denials/)
  await label('enforce')
  await gone('plaintext-allowed')
  t.match(await problem('plaintext-refused'), { severity: 'warning', text: /NodePort Service frontend/ }, 'before the first call')

  await frontend.report(each => each.plaintext('127.9.9.9', 8080, true))
  const fix = /kubectl patch deployment\/frontend -n shop .*exclude-inbound-ports":"8080"/
  t.match(await event('MeshPlaintextRefused'), { involvedObject: { name: frontend.name }, message: fix })
  await eventually(async () => (await problem('plaintext-refused')).severity === 'critical')
  const { code, stdout } = await cli('check')
  t.equal(code, 1)
  t.match(stdout, /\npods\n {2}failed {3}Port 8080 of deployment\/frontend in shop refused plaintext from a node or a client outside/)

  await join('frontend', { annotations: { 'isthmus.mesh/transparent-proxy-exclude-inbound-ports': '8080' } })
  frontend.remove()
  await gone('plaintext-refused')
})

t.test('enforce warns of the pods that have not been restarted', async t => {
  const { addPod, addService, api, slices, problem, gone } = await start(t, 'enforce')
  addService('shop', 'api')
  const path = corePath('shop', 'pods', 'api-old')
  const status = { podIP: '127.9.9.8', conditions: [{ type: 'Ready', status: 'True' }] }
  api.put(path, { metadata: { labels: { app: 'api' } }, spec: { containers: [] }, status })
  slices.podChanged(path)
  t.match(await problem('plaintext-allowed'), { text: /no sidecar, so they accept any caller: api-old/, advice: /rollout restart/ })
  api.delete(path)
  slices.podChanged(path)
  await gone('plaintext-allowed')
  addPod('shop', 'api', { port: 8080, routesByPort: undefined }).setReady(true)
  t.match((await problem('plaintext-allowed')).text, /outdated sidecar: api-1/)
})

t.test('a closed port and a lost drain are events and warnings', async t => {
  const { join, event, problem } = await start(t, 'enforce')
  const [api, web] = [await join('api'), await join('web')]
  await api.report(each => each.plaintext(web.address, 9090, true))
  t.match(await event('MeshPortClosed'), { message: /port: 9090 \} to the ports of a Service/ })
  t.match(await problem('port-closed'), { severity: 'warning', service: 'api' })
  await api.client.put(observedPath(api.proxyId), { sightings: [{ kind: 'lost-drain' }] }, AbortSignal.timeout(60_000))
  t.match(await event('MeshDrainLost'), { message: /terminationGracePeriodSeconds/ })
  t.match(await problem('drain-lost'), { text: /deployment\/api in shop ended while callers were still connected/ })
})

t.test('a denied call gets the resource that allows it', async t => {
  const { join, event, problem, gone, apply } = await start(t, 'enforce')
  const api = await join('api')
  await api.calledBy('web', denied)
  const { advice } = await problem('intention-missing')
  t.match(await event('MeshCallDenied'), { message: advice })
  const echo = /(echo .*) \| kubectl create -f -$/.exec(advice)![1]!
  const { metadata, spec } = JSON.parse(execFileSync('sh', ['-c', echo], { encoding: 'utf8' })) as CustomResource
  await apply(metadata.namespace!, `serviceintentions/${metadata.name}`, spec!)
  await gone('intention-missing')
  await api.calledBy('admin', denied)
  t.match((await problem('intention-missing')).advice, /kubectl patch serviceintentions.isthmus.mesh api -n shop .*sources\/-.*"admin"/)
})

t.test('different workloads with one name are reported, unless its Service selects them all', async t => {
  const { join, event, problem, gone, addService } = await start(t, 'enforce')
  for (const workload of ['storefront', 'backoffice']) await join('suite', { workload })
  t.match(await event('MeshNameShared'), { message: /deployment\/backoffice, deployment\/storefront.*connect-service":"backoffice"/ })
  t.match(await problem('name-shared'), { service: 'suite' })
  addService('shop', 'suite')
  await gone('name-shared')
})

t.test('a pod that is not ready is not a dead sidecar', async t => {
  const { join, problem, problems, cli } = await start(t, 'enforce')
  const [api, web] = [await join('api'), await join('web')]
  for (const pod of [api, web]) pod.setReady(false)
  await eventually(async () => (await problems('app-down')).length === 2)
  t.match(await problem('app-down'), { text: `The pod shop/${api.name} is not ready`, advice: `kubectl describe pod ${api.name} -n shop` })
  t.strictSame(await problems('proxy-down'), [])
  const { stdout } = await cli('why web api')
  t.notMatch(stdout, /does not run/, 'the caller may be unready, too')
  t.match(stdout, /no pod of api is ready/)
})

t.test('a report is repeated until a server has stored it, and a late pod is still named', async t => {
  const { join, uriOf, suggest, addPlainPod, api: kube } = await start(t, 'observe')
  const api = await join('api')
  let isDown = true
  const put: InternalClient['put'] = (...args) => {
    if (!isDown) return api.client.put(...args)
    isDown = false
    return Promise.reject(new Error('the server restarts'))
  }
  const reporter = new Reporter({ put }, api.proxyId, silentLogger())
  t.teardown(() => reporter.close())
  reporter.decided(uriOf('nightly'), allowed)
  await eventually(async () => (await suggest()).resources.length === 1)
  reporter.plaintext('127.3.0.7', 8080, false)
  await eventually(() => kube.requests.some(each => each.includes('127.3.0.7')))
  addPlainPod('shop', 'late', '127.3.0.7')
  await eventually(async () => (await suggest()).stderr.includes('plaintext'))
  t.match((await suggest()).stderr, /from deployment\/late in shop/)
})
