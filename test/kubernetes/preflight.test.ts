// `isthmus preflight` lists what joining would change, from manifests alone.
import t from 'tap'
import { isthmus } from '../cli/harness.ts'

const object = (kind: string, name: string, spec: object, metadata: object = {}) => ({ kind, metadata: { name, ...metadata }, spec })
const service = (name: string, app: string, ports: object[], more: object = {}) =>
  object('Service', name, { selector: { app }, ports, ...more })

function deployment(name: string, { annotations = {}, container = {}, pod = {} } = {}) {
  const ports = Object.entries({ metrics: 9102, http: 8080, grpc: 9090 }).map(([each, containerPort]) => ({ name: each, containerPort }))
  const template = { metadata: { labels: { app: name }, annotations }, spec: { containers: [{ name, ports, ...container }], ...pod } }
  return object('Deployment', name, { replicas: 2, template })
}

async function preflight(...items: object[]) {
  const { code, stdout, stderr } = await isthmus(['preflight', '-', '--namespace', 'shop'], {
    stdin: JSON.stringify({ kind: 'List', items }),
  })
  return { code, text: stdout + stderr }
}

t.test('the Services decide about the ports', async t => {
  const ports = [{ port: 80, targetPort: 'http' }, { port: 9090 }]
  const { code, text } = await preflight(deployment('api'), service('api', 'api', ports))
  t.match(text, 'deployment/api in shop\n  ok       joins as api; service port 8080; further ports 9090\n')
  t.match(text, 'port 9102 is closed')
  t.equal(code, 0, 'a warning does not fail')
  t.notMatch((await preflight(deployment('api'), service('api', 'api', ports, { clusterIP: 'None' }))).text, 'closed', 'a headless Service')
})

t.test('an undeclared UDP port and a loop that waits for a port are named', async t => {
  const statsd = service('api', 'api', [{ port: 8125, protocol: 'UDP' }])
  const pod = { initContainers: [{ name: 'wait', command: ['sh', '-c', 'until nc -w 2 -vz db 5432; do sleep 1; done'] }] }
  const { text } = await preflight(deployment('api', { pod }), statsd)
  for (const line of ['UDP port 8125, which is closed', 'the container wait seems to wait for a port']) t.match(text, line)
  const container = { ports: [{ containerPort: 8125, protocol: 'UDP' }] }
  t.notMatch((await preflight(deployment('api', { container }), statsd)).text, 'is closed', 'the advice works')
})

t.test('a quoted containerPort is named', async t => {
  const { text } = await preflight(deployment('api', { container: { ports: [{ containerPort: '8080' }] } }), deployment('web'))
  t.match(text, 'Deployment api is not valid at spec.containers.0.ports.0.containerPort')
})

t.test('a lost QoS class is named', async t => {
  const container = { resources: { limits: { cpu: 1, memory: '1Gi' } } }
  t.match((await preflight(deployment('api', { container }))).text, 'from Guaranteed to Burstable')
  const annotations = { 'isthmus.mesh/sidecar-proxy-cpu-limit': '20m', 'isthmus.mesh/sidecar-proxy-memory-request': '512Mi' }
  t.notMatch((await preflight(deployment('api', { container, annotations }))).text, 'Burstable', 'the advice works')
})

t.test('callers outside the mesh need open ports', async t => {
  const scrape = { 'prometheus.io/scrape': 'true', 'prometheus.io/port': '9102' }
  const others = [
    service('api', 'api', [{ name: 'web', port: 80, targetPort: 'http' }]),
    service('public', 'api', [{ port: 9090 }], { type: 'LoadBalancer' }),
    object('Ingress', 'site', { rules: [{ http: { paths: [{ backend: { service: { name: 'api', port: { name: 'web' } } } }] } }] }),
  ]
  const { text } = await preflight(deployment('api', { annotations: scrape }), ...others)
  for (const line of ['8080 refuses the Ingress site', '9090 refuses the LoadBalancer Service public', '9102 refuses Prometheus'])
    t.match(text, line)
  const [, key = '', value] = /annotation (\S+): "(.*)"/.exec(text)!
  t.notMatch(
    (await preflight(deployment('api', { annotations: { ...scrape, [key]: value } }), ...others)).text,
    'refuses',
    'the advice works',
  )
})

t.test('pods that the webhook would refuse fail the preflight', async t => {
  const restricted = object('Namespace', 'shop', {}, { labels: { 'pod-security.kubernetes.io/enforce': 'restricted' } })
  t.match(await preflight(deployment('api'), restricted), { code: 1, text: /Pod Security "restricted" forbids NET_ADMIN/ })
  t.match(await preflight(deployment('api', { pod: { securityContext: { runAsUser: 5995 } } })), { code: 1, text: /user 5995/ })
})

t.test('hostNetwork, UDP, hooks and shared names are warnings', async t => {
  const { code, text } = await preflight(
    deployment('agent', { pod: { hostNetwork: true } }),
    deployment('dns', { container: { ports: [{ containerPort: 53, protocol: 'UDP' }] } }),
    deployment('hasty', { pod: { serviceAccountName: 'suite' }, container: { lifecycle: { preStop: { exec: { command: ['quit'] } } } } }),
    deployment('brief', { container: { lifecycle: { preStop: { sleep: { seconds: 3 } } } } }),
    deployment('calm', {
      pod: { serviceAccountName: 'suite' },
      container: { lifecycle: { preStop: { exec: { command: ['sleep', '15'] } } } },
    }),
  )
  for (const line of ['uses hostNetwork', 'UDP port 53', 'have the mesh name suite']) t.match(text, line)
  t.equal(text.match(/its own preStop hook/g)?.length, 1, 'only the hook that does not sleep')
  t.equal(code, 0)
})

t.test('the fields of a pod whose effect changes are named', async t => {
  const changed = { shareProcessNamespace: true, runtimeClassName: 'gvisor', resources: { limits: { cpu: '1' } }, futureField: 1 }
  const initContainers = [{ name: 'cache', restartPolicy: 'Always', ports: [{ containerPort: 6379 }] }]
  const pod = { ...changed, hostPID: false, readinessGates: [], hostnameOverride: 'a', serviceAccount: 'legacy', initContainers }
  const container = {
    securityContext: { capabilities: { add: ['NET_ADMIN'] } },
    ports: [{ containerPort: 3868, protocol: 'SCTP' }, { containerPort: 80 }],
  }
  const { text } = await preflight(deployment('api', { pod, container }))
  t.same(text.match(/(?<=warning +)\w+(?=:)/g), Object.keys(changed), 'unset and unaffected fields are not')
  for (const line of ['joins as legacy', 'SCTP port 3868 is open', 'port 6379 is closed', "api can change the pod's firewall"])
    t.match(text, line)
  const explicit = deployment('api', { pod, container, annotations: { 'isthmus.mesh/transparent-proxy': 'false' } })
  t.same((await preflight(explicit)).text.match(/nftables|firewall|80 without privileges/g), ['80 without privileges'], 'without capture')
})

t.test('NetworkPolicies must admit the sidecars and reach the servers', async t => {
  const policy = (spec: object) => preflight(deployment('api'), object('NetworkPolicy', 'tight', { podSelector: {}, ...spec }))
  const from = [{ podSelector: { matchLabels: { app: 'web' } } }]
  t.match(await policy({ ingress: [{ from, ports: [{ port: 8080 }] }] }), { code: 1, text: /sidecars call port 20000/ })
  t.equal((await policy({ ingress: [{ from, ports: [{ port: 8080 }, { port: 20_000 }] }] })).code, 0, 'with the advised port')
  t.equal((await policy({ podSelector: from[0]!.podSelector, policyTypes: ['Egress'] })).code, 0, 'a policy for other pods')
  t.match(await policy({ policyTypes: ['Egress'] }), { code: 1, text: /from reaching the servers/ })
  const to = [{ namespaceSelector: { matchLabels: { 'kubernetes.io/metadata.name': 'isthmus' } } }]
  t.equal((await policy({ egress: [{ to, ports: [{ port: 8501 }] }] })).code, 0, 'with the advised rule')
})

t.test('in the output of kubectl get, pods count as their owner, and a quota has its usage', async t => {
  const api = deployment('api')
  const { template } = api.spec as { template: { spec: object } }
  const owned = [
    object('ReplicaSet', 'api-abc', { template }, { ownerReferences: [{ kind: 'Deployment', name: 'api', controller: true }] }),
    object('Pod', 'api-abc-x', template.spec, { ownerReferences: [{ kind: 'ReplicaSet', name: 'api-abc', controller: true }] }),
  ]
  const quota = (used: string) => ({ ...object('ResourceQuota', 'team', { hard: { memory: '1Gi' } }), status: { used: { memory: used } } })
  const { code, text } = await preflight(api, ...owned, quota('900Mi'))
  t.equal(text.match(/joins as/g)?.length, 1)
  t.match(text, 'the sidecars add 192Mi to memory, which the ResourceQuota team limits to 1Gi, with 900Mi in use')
  t.equal(code, 1)
  t.notMatch((await preflight(api, quota('100Mi'))).text, 'ResourceQuota', 'a quota with room')
})

t.test('a folder is read with its subfolders, and names what it skips', async t => {
  const broken = JSON.stringify(object('Service', 'odd', { ports: 'all' }))
  const dir = t.testdir({
    base: { 'api.yml': JSON.stringify(deployment('api')) },
    'chart.yaml': '{{ a }}: [',
    'odd.json': broken,
    'a.md': '#',
  })
  const { stdout } = await isthmus(['preflight', dir])
  t.match(stdout, /joins as api[^]*skipped\n.*chart.yaml is not valid YAML.*\n.*Service odd is not valid at spec.ports/)
  t.match(await preflight(), { code: 1, text: /found no workload/ })
})
