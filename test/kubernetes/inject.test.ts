// What injection makes of pods and manifests, and how the sidecar serves the redirected probes.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { createServer as createHttp2 } from 'node:http2'
import type { AddressInfo, Server } from 'node:net'
import t from 'tap'
import type { Container, Handler, Labels, PodTemplate, ResourceRule } from '../../src/kubernetes/api/objects.ts'
import { fitResources } from '../../src/kubernetes/inject/fit-resources.ts'
import { injectManifests, parseMeshConfigMap } from '../../src/kubernetes/inject/inject-manifests.ts'
import { injectPod, serverAliasPatch } from '../../src/kubernetes/inject/inject-pod.ts'
import { podConfigOf } from '../../src/kubernetes/pod/pod-config.ts'
import { startProbeServer } from '../../src/kubernetes/pod/probe-server.ts'
import { Settings } from '../../src/kubernetes/settings.ts'
import { needsLoopback } from '../support/needs.ts'

const withoutSecondAddress = await needsLoopback('127.0.0.2')

const mesh = { settings: Settings.parse({ namespace: 'isthmus', image: 'isthmus' }), ca: 'ROOTS' }
const ports = [
  { name: 'http', containerPort: 8080 },
  { name: 'admin', containerPort: 9090 },
]

function inject(short: Labels = {}, container: Partial<Container> = {}, more: object = {}, labels: Labels = {}) {
  const annotations = Object.fromEntries(Object.entries(short).map(([name, value]) => [`consul.hashicorp.com/${name}`, value]))
  const pod = {
    metadata: { annotations },
    spec: { serviceAccountName: 'api', containers: [{ name: 'app', ports, ...container }], ...more },
  }
  const result = injectPod(pod, { ...mesh, namespace: { name: 'shop', labels }, probeKey: 'key' })
  const spec = {
    ...pod.spec,
    ...Object.fromEntries(result.patch.map(each => [each.path.split('/')[2], each.value])),
  } as PodTemplate['spec']
  return { ...result, spec, config: podConfigOf({ spec })! }
}

t.test('a pod that starts without the mesh also starts with it', async t => {
  const aliases = (more: object) => serverAliasPatch({ spec: { containers: [], ...more } }, mesh.settings, '10.96.0.9')[0]?.value
  const hostAliases = [{ ip: '10.96.0.9', hostnames: ['isthmus.isthmus.svc'] }]
  t.same(aliases({ dnsPolicy: 'Default' }), hostAliases, "a pod without the cluster's DNS gets the servers' address")
  t.equal(aliases({ dnsPolicy: 'None', hostAliases }), undefined, 'only once')
  t.equal(aliases({}), undefined, 'other pods do not')
  t.same(inject({}, {}, { os: { name: 'windows' } }).patch, [], 'a Windows pod is left alone')
  const livenessProbe = { tcpSocket: { port: 'undeclared' } }
  t.has(inject({}, { livenessProbe }).spec.containers[0], { livenessProbe }, 'so is a probe with an unknown port name')
  const settings = { ...mesh.settings, resources: { limits: { memory: '512Mi' } } }
  const spec = { serviceAccountName: 'api', containers: [{ name: 'app' }], resources: { limits: { memory: '256Mi' } } }
  const { patch } = injectPod({ spec }, { ...mesh, settings, namespace: { name: 'shop' }, probeKey: 'key' })
  t.notMatch(JSON.stringify(patch), '512Mi', "the sidecar's limit does not exceed a pod-level one")
})

t.test("capture and the sidecar come first, configured by consul-k8s's annotations", t => {
  const annotations = {
    'connect-service': 'orders',
    'connect-service-port': 'admin',
    'connect-service-upstreams': 'my-db:5432, api.svc.west.peer:9191',
    'service-meta-note': '$(POD_NAME)',
    'transparent-proxy-exclude-outbound-cidrs': '10.0.0.0/8',
    'sidecar-proxy-cpu-limit': '1',
    'envoy-extra-args': '-l debug',
  }
  const { spec, config, warnings } = inject(annotations, {}, { initContainers: [{ name: 'migrate' }] })
  t.match(spec.initContainers, [
    { name: 'isthmus-capture' },
    { restartPolicy: 'Always', resources: { limits: { cpu: '1' } } },
    { name: 'migrate' },
  ])
  t.same((spec.initContainers![0]!['args'] as string[]).slice(-2), ['--exclude-inbound-port=20200', '--exclude-outbound-cidr=10.0.0.0/8'])
  t.has(config, { service: 'orders', port: 9090, meta: { note: '$(POD_NAME)' } })
  t.notMatch(JSON.stringify(spec), '$(')
  t.same(config.upstreams[1], { destinationName: 'api', destinationPeer: 'west', localBindPort: 9191 })
  t.same(spec.containers[0]!.env![1], { name: 'MY_DB_CONNECT_SERVICE_PORT', value: '5432' })
  t.match(warnings, [/^port 8080 is closed/, /envoy-extra-args has no effect/])
  t.end()
})

t.test('a pod stays outside only on request, or with hostNetwork', t => {
  const optIn = { 'isthmus.mesh/inject': 'opt-in' }
  for (const each of [inject({ 'connect-inject': 'false' }), inject({}, {}, {}, optIn), inject({}, {}, { hostNetwork: true })])
    t.same(each.patch, [])
  t.equal(inject({ 'connect-inject': 'true' }, {}, {}, optIn).service, 'api')
  t.end()
})

t.test('a pod that cannot be protected is refused with the reason', t => {
  t.throws(() => inject({ 'connect-inject': 'no' }), /connect-inject has the value "no"/)
  t.throws(() => inject({ 'connect-inject': 'true' }, {}, { hostNetwork: true }), /hostNetwork/)
  t.throws(() => inject({ 'connect-service-port': '8080,9090' }), /a different port for each/)
  t.throws(() => inject({ 'connect-service-upstreams': 'db:1:dc2' }), /NAME.svc.PEER.peer:PORT/)
  t.throws(() => inject({ 'connect-service-upstreams': 'db:8080' }), /port 8080 is already used/)
  t.throws(() => inject({ 'transparent-proxy-exclude-inbound-ports': '1 accept' }), /names of ports/)
  t.throws(() => inject({ 'connect-service': 'mesh-gateway' }), /reserved/)
  t.throws(() => inject({}, {}, { securityContext: { runAsUser: 5995 } }), /would bypass/)
  t.throws(() => inject({}, { ports: [{ containerPort: 20_000 }] }), /port 20000/)
  t.end()
})

t.test('without capture, the sidecar reserves the ports that are not open', t => {
  const livenessProbe = { tcpSocket: { port: 'admin' } }
  const { spec, config } = inject({ 'transparent-proxy': 'false', 'transparent-proxy-exclude-inbound-ports': 'admin' }, { livenessProbe })
  t.same(spec.initContainers!.length, 1, 'no capture container is added')
  t.same(config.reservedPorts, [8080], 'only the closed port is reserved')
  t.same(spec.containers[0]!.livenessProbe, livenessProbe, 'the probe of the open port is unchanged')
  t.end()
})

t.test("without capture, a container's own proxy variables keep their effect", t => {
  const explicit = { 'transparent-proxy': 'false' }
  const envOf = (container: Partial<Container>) => {
    const { spec, warnings } = inject(explicit, { ports: [], ...container })
    return {
      env: spec.containers[0]!.env!.map(({ name, value }) => `${name}=${value}`).filter(each => !/^HTTP_PROXY=.*15002/i.test(each)),
      warnings,
    }
  }
  t.same(
    envOf({ env: [{ name: 'NO_PROXY', value: '.corp' }] }).env,
    ['NO_PROXY=.corp', 'no_proxy=$(NO_PROXY),localhost,127.0.0.1,::1'],
    'the spelling that curl prefers includes the other',
  )
  const fromConfigMap = envOf({ envFrom: [{}] })
  t.match(fromConfigMap.env, [/^no_proxy=\$\(no_proxy\),\$\(NO_PROXY\),/], 'those of envFrom are included')
  t.match(fromConfigMap.warnings, [/envFrom/], 'a warning says that its http_proxy is replaced')
  const own = envOf({ env: [{ name: 'HTTP_PROXY', value: 'http://proxy.corp' }] })
  t.same(own.env, ['HTTP_PROXY=http://proxy.corp'], 'its own proxy is not overridden in the other spelling')
  t.match(own.warnings, [/only through upstream ports/], 'a warning names the consequence')
  t.end()
})

t.test("the sidecar's resources fit the rules of the namespace", t => {
  const defaults = { requests: { cpu: '20m', memory: '96Mi' }, limits: { memory: '512Mi' } }
  const fit = (spec: ResourceRule['spec']) => fitResources(defaults, [{ metadata: { name: 'rule' }, spec }])
  const range = (limits: object) => fit({ limits: [{ type: 'Container', ...limits }] })
  t.same(fit({ hard: { pods: '10' } }), defaults, 'another rule changes nothing')
  t.has(fit({ hard: { 'limits.cpu': '4' } }), { limits: { cpu: '500m' } }, 'a quota gets the limit that it counts')
  t.has(range({ max: { memory: '0.25Gi' } }), { limits: { memory: String(2 ** 28) } }, 'a maximum lowers the limit')
  t.has(range({ min: { cpu: '0.1' } }), { requests: { cpu: '100m' } }, 'a minimum raises the request')
  t.has(
    range({ default: { cpu: '10m' } }),
    { requests: { cpu: '10m' }, limits: { cpu: '10m' } },
    'the request stays within the default limit',
  )
  t.has(range({ maxLimitRequestRatio: { cpu: '3' } }), { requests: { cpu: '167m' } }, 'a ratio raises the request')
  t.end()
})

t.test('a container that another webhook adds gets its probes redirected, and a repeated review changes nothing', t => {
  const review = (spec: PodTemplate['spec']) => {
    const { patch } = injectPod({ spec }, { ...mesh, namespace: { name: 'shop' }, probeKey: 'other' })
    return { ...spec, ...Object.fromEntries(patch.slice(1).map(each => [each.path.split('/')[2], each.value])) } as PodTemplate['spec']
  }
  const { spec } = inject({}, { livenessProbe: { tcpSocket: { port: 'http' } } })
  t.same(review(spec), spec, 'an unchanged pod stays as it is')
  const later = review({ ...spec, containers: [...spec.containers, { name: 'agent', readinessProbe: { tcpSocket: { port: 8200 } } }] })
  t.has(
    later.containers[1]!.readinessProbe,
    { httpGet: { path: '/probes/1', httpHeaders: [{ value: 'key' }] } },
    'the probe goes to the sidecar',
  )
  t.has(podConfigOf({ spec: later })!.probes, [{ port: 8080 }, { port: 8200 }], 'the sidecar knows it')
  t.end()
})

t.test('a preStop hook that sleeps briefly also waits for the drain', async t => {
  const hookOf = (preStop: Handler) => inject({}, { lifecycle: { preStop } }).spec.containers[0]!.lifecycle!.preStop!
  const chained = hookOf({ sleep: { seconds: 9 } })
  for (const command of [
    ['sleep', '9'],
    ['/bin/sh', '-c', '/bin/sleep 9s'],
  ])
    t.same(hookOf({ exec: { command } }), chained, `${command.join(' ')} is the same sleep`)
  for (const own of [{ sleep: { seconds: 25 } }, { exec: { command: ['sh', '-c', 'sleep 5; nginx -s quit'] } }])
    t.same(hookOf(own), own, 'a long sleep, or a hook that does more, stays')

  const empty = () => Promise.resolve('')
  const source = { ...inject().config, notReady: empty, metrics: empty, drained: () => Promise.resolve() }
  const server = await startProbeServer({ host: '127.0.0.1', port: 0 }, source)
  t.teardown(() => server.close().closeAllConnections())
  const run = ({ httpGet }: Handler, name: string) =>
    fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}${httpGet!.path}`, {
      headers: Object.fromEntries(httpGet!.httpHeaders!.map(each => [each.name, each.value])),
    }).then(({ status }) => `${name} ${status}`)
  const sleeping = run(chained, 'sleeping')
  await once(server, 'request')
  t.equal(await Promise.race([sleeping, run(hookOf({ sleep: { seconds: 0 } }), 'later')]), 'later 200', 'the sleep outlasts a quick drain')
})

t.test('manifests keep their values, and are injected once', t => {
  const text = `
kind: ConfigMap
data: { answer: "yes", day: 2024-01-02, time: 12:30 }
---
kind: CronJob
metadata: { name: nightly }
spec:
  jobTemplate:
    spec:
      template:
        spec:
          serviceAccountName: nightly
          volumes: [{ name: keys, secret: { defaultMode: 0400 } }]
          containers: [{ name: app, livenessProbe: &probe { tcpSocket: { port: 1 } }, readinessProbe: *probe }]
`
  const run = (input: string) => injectManifests(input, 'app.yaml', mesh, 'shop').yaml
  const injected = run(text)
  for (const part of [
    'answer: "yes"',
    'day: "2024-01-02"',
    'time: "12:30"',
    'defaultMode: 256',
    '/probes/0',
    '/probes/1',
    'isthmus.mesh/service: nightly',
  ])
    t.match(injected, part)
  t.equal(run(injected), injected)
  t.throws(() => run('kind: Deployment\nmetadata: { name: empty }'), /app.yaml: Deployment empty: .*expected object/)
  t.throws(() => run('kind: Service'), /contains none of the kinds/)
  t.throws(() => run('{'), /not valid YAML/)
  t.throws(() => parseMeshConfigMap('data: {}', 'mesh.yaml'), /kubectl get configmap/)
  t.end()
})

t.test('redirected probes reach the app, only with the key', async t => {
  const portOf = async (server: Server) => {
    if (!server.listening) await once(server.listen(0, '127.0.0.1'), 'listening')
    t.teardown(() => void server.close())
    return (server.address() as AddressInfo).port
  }
  const seen: unknown[] = []
  let isWell = true
  const port = await portOf(
    createServer(({ url, headers }, response) => {
      seen.push([url, headers.host, headers['x-own'], headers['x-isthmus-probe-key']])
      response.writeHead(url === '/old?a=1' ? 302 : isWell ? 200 : 500, { location: '/new' }).end('private')
    }),
  )
  const grpc = createHttp2((_, response) => {
    response.addTrailers({ 'grpc-status': '0' })
    response.writeHead(200, { 'content-type': 'application/grpc' }).end(Buffer.from([0, 0, 0, 0, 2, 8, isWell ? 1 : 2]))
  })
  const { spec, config } = inject(
    {},
    {
      startupProbe: { tcpSocket: { port } },
      readinessProbe: { httpGet: { port, path: 'old?a=1', httpHeaders: [{ name: 'X-Own', value: '1' }] } },
      livenessProbe: { grpc: { port: await portOf(grpc) } },
    },
  )
  const source = {
    ...config,
    notReady: () => Promise.resolve('no plan'),
    metrics: () => Promise.resolve(''),
    drained: () => Promise.resolve(),
  }
  const url = `http://127.0.0.1:${await portOf(await startProbeServer({ host: '127.0.0.1', port: 0 }, source))}`
  const probeAll = () =>
    Promise.all(
      (['startupProbe', 'readinessProbe', 'livenessProbe'] as const).map(async name => {
        const { path, httpHeaders } = spec.containers[0]![name]!.httpGet!
        const response = await fetch(url + path!, { headers: httpHeaders!.map(each => [each.name, each.value]) })
        t.notMatch(await response.text(), 'private')
        return response.status
      }),
    )
  t.same(await Promise.all(['/live', '/ready', '/probes/1'].map(async path => (await fetch(url + path)).status)), [200, 503, 403])
  t.same(await probeAll(), [200, 200, 200])
  t.same(
    seen,
    ['/old?a=1', '/new'].map(path => [path, `127.0.0.1:${port}`, '1', undefined]),
  )
  isWell = false
  t.same(await probeAll(), [200, 500, 503])
})

t.test("capture exempts only the sidecar's own group, and leaves only declared UDP ports open", async t => {
  const { spec, warnings } = inject({}, { ports: [...ports, { containerPort: 8125, protocol: 'UDP' }] })
  const [capture, sidecar] = spec.initContainers as any[]
  const { runAsGroup, runAsUser } = sidecar.securityContext
  t.not(runAsGroup, runAsUser, 'the group is not one that an image would choose with that user')
  t.same(
    capture.args.filter((each: string) => /gid|udp/.test(each)),
    ['--close-inbound-udp', `--proxy-gid=${runAsGroup}`, '--open-udp-port=8125'],
  )
  t.match(warnings.join(), /UDP port 8125 is open without mTLS/)
})

t.test('comma-separated annotations give further ports their own names and sidecars', async t => {
  const { config, spec, warnings } = inject({ 'connect-service': 'web, web-admin', 'connect-service-port': 'http,admin' })
  t.match(config, { service: 'web', port: 8080, furtherNames: [{ service: 'web-admin', port: 9090 }] })
  t.ok(
    (spec.initContainers![0] as any).args.includes('--exclude-inbound-port=20001'),
    'the second sidecar port is not redirected to the first',
  )
  t.same(warnings, [], 'no port is closed')
  for (const [given, numbers] of [
    ['a,b', '8080'],
    ['a,a', '8080,9090'],
    ['a,b', '8080,8080'],
    ['a,b', ''],
  ])
    t.throws(
      () => inject({ 'connect-service': given!, 'connect-service-port': numbers! }),
      /a different port for each/,
      `${given} at ${numbers}`,
    )
})

t.test("probes reach an app that listens on the pod's address, or on loopback", { skip: withoutSecondAddress }, async t => {
  const listen = async (host: string) => {
    const server = createServer((_, response) => response.end())
    t.teardown(() => server.close().closeAllConnections())
    await once(server.listen(0, host), 'listening')
    return (server.address() as AddressInfo).port
  }
  for (const host of ['127.0.0.2', '127.0.0.1']) {
    const port = await listen(host)
    const { config } = inject({}, { startupProbe: { tcpSocket: { port } }, readinessProbe: { httpGet: { port } } })
    const unused = () => Promise.reject(new Error('not asked'))
    const server = await startProbeServer({ host: '127.0.0.2', port: 0 }, { ...config, notReady: unused, metrics: unused, drained: unused })
    t.teardown(() => server.close().closeAllConnections())
    for (const [i, { protocol }] of config.probes.entries()) {
      const url = `http://127.0.0.2:${(server.address() as AddressInfo).port}/probes/${i}`
      t.equal((await fetch(url, { headers: { 'x-isthmus-probe-key': 'key' } })).status, 200, `${protocol} at ${host}`)
    }
  }
})

t.test('the annotation source-address is validated and passed to the sidecar', async t => {
  t.equal(inject({ 'source-address': 'host' }).config.sourceAddress, 'host')
  t.throws(() => inject({ 'source-address': 'pod' }), /write "host"/)
})
