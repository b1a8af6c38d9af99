// Calls, identity, probes and custom resources, with real pods in the namespace shop.
import t from 'tap'
import { onlyDeep } from '../../support/deep.ts'
import {
  account,
  allow,
  apply,
  dryRun,
  image,
  isthmus,
  listOf,
  namespace,
  pod,
  pods,
  refused,
  reserve,
  resource,
  responds,
  rolledOut,
  service,
  sh,
  startPod,
  tell,
  template,
  tokensOf,
  wait,
  workload,
} from './node.ts'

const enabled = { 'isthmus.mesh/inject': 'enabled' }
const client = async () => (await pods('client'))[0]!
const synced = (what: string, status = 'True') =>
  sh(`kubectl wait --for condition=Synced=${status} --timeout 120s ${what} -o jsonpath='{.status.conditions[0].message}'`)

async function responders(url: string): Promise<string> {
  const caller = await client()
  const results = await Promise.all(Array.from({ length: 30 }, () => tell(caller, 'call', url)))
  return [...new Set(results)].sort().join()
}

t.test('http://api crosses the mesh, without a mounted account token (linkerd2#2843)', { bail: true }, async t => {
  await namespace('shop', enabled)
  await reserve('strict', 'strict')
  const defaults = resource('ServiceDefaults', 'api', { protocol: 'http' })
  await apply('shop', account('api'), workload('Deployment', 'api', { replicas: 2 }), service('api'), defaults)
  const caller = await startPod('shop', 'client', { annotations: { 'consul.hashicorp.com/connect-service-upstreams': 'api:9191' } })
  await rolledOut('-n shop deployment/api')
  await responds(t, caller, 'http://api', /^403 /)
  await apply('shop', allow('api', 'client', 'job', 'strict', 'hooked', 'api@west'))
  for (const host of ['api', 'api.shop.svc.cluster.local', 'api.virtual.consul', '127.0.0.1:9191'])
    await responds(t, caller, `http://${host}`, /^200 api-/)
})

t.test('a pod outside the mesh is refused, and can be called', async t => {
  await namespace('outside', {})
  const stranger = await startPod('outside', 'client')
  const { ip } = (await pods('api'))[0]!
  for (const host of ['api.shop', `${ip}:8080`, `${ip}:20000`, `${ip}:15001`])
    t.equal(await tell(stranger, 'call', `http://${host}`), 'error ECONNRESET', host)
  t.match(await tell(stranger, 'call', `http://${ip}:20200/probes/0`), /^403 /)
  t.match(await tell(stranger, 'call', `http://${ip}:20200/metrics`), /^200 [^]*isthmus_proxy_/)
  await apply('outside', service('client'))
  await responds(t, await client(), 'http://client.outside', /^200 client$/)
  await sh('kubectl delete -n outside pod/client')
})

// In CI: kubernetes/names, kubernetes/pods and kubernetes/inject.
t.test('the same account name in another namespace gets a qualified name, and is refused at login', { skip: onlyDeep }, async t => {
  await namespace('staging', enabled)
  await apply('staging', account('api'))
  const rules = { apiVersion: 'v1', metadata: { name: 'rules' } }
  const limits = [{ type: 'Container', max: { cpu: '1', memory: '400Mi' }, min: { cpu: '30m' }, defaultRequest: { cpu: '30m' } }]
  await apply('staging', { ...rules, kind: 'LimitRange', spec: { limits } })
  await wait('the rules accept a pod', () => dryRun('staging', pod('api')))
  await apply('staging', pod('api'))
  await t.resolves(sh('kubectl wait -n staging --for condition=Ready --timeout 180s pod/api'), 'it runs within a LimitRange')
  const event = () =>
    sh('kubectl get events -n staging | grep "as api-in-ns-staging, because the service name api belongs to the namespace shop"')
  await t.resolves(wait('its event', event), 'an event says why')
  await sh('kubectl delete -n staging pod/api limitrange/rules')
  await namespace('staging', { 'isthmus.mesh/inject': 'opt-in' })
  await sh('kubectl get configmap isthmus -n isthmus -o yaml > mesh.yaml')
  const inject = (to: string, app: string) =>
    sh(`isthmus inject --config mesh.yaml - | kubectl apply -n ${to} -f -`, listOf(account(app), pod(app)))
  for (const [from, app, reason] of [
    ['staging', 'api', 'the service name api belongs to the namespace shop'],
    ['outside', 'unclaimed', 'the namespace outside is not in the mesh'],
  ] as const) {
    await inject(from, app)
    await wait(reason, () => sh(`kubectl get -n ${from} pod/${app} -o json | grep 'login refused: ${reason}'`))
    t.same(await tokensOf(`${from}/`), [])
    await sh(`kubectl delete -n ${from} pod/${app}`)
  }
  await inject('staging', 'manual')
  await t.resolves(sh('kubectl wait -n staging --for condition=Ready --timeout 180s pod/manual'), 'isthmus inject works for a free name')
  await sh('kubectl delete -n staging pod/manual --wait=false')
})

// In CI: kubernetes/pods and kubernetes/services.
t.test('a pod that is unready or has no port gets no calls', { skip: onlyDeep }, async t => {
  const container = { ports: [], readinessProbe: undefined }
  await startPod('shop', 'worker', { annotations: { 'isthmus.mesh/connect-service': 'api' }, container })
  const [first, second] = await pods('api')
  await tell(first!, 'unready')
  await wait('only the ready pod', async () => (await responders('http://api')) === `200 ${second!.name}`)
  await tell(first!, 'ready')
  await t.resolves(wait('both pods', async () => (await responders('http://api')) === `200 ${first!.name},200 ${second!.name}`))
  await sh('kubectl delete -n shop pod/worker')
})

t.test('a Job calls from its first instruction and completes (istio#11130, istio#32233)', async t => {
  const command = ['wget', '-qO-', 'http://api']
  const spec = {
    restartPolicy: 'Never',
    initContainers: [{ name: 'first', image, command }],
    containers: [{ name: 'job', image, command }],
  }
  const job = {
    apiVersion: 'batch/v1',
    kind: 'Job',
    metadata: { name: 'job' },
    spec: { backoffLimit: 0, template: template('job', { spec }) },
  }
  await apply('shop', account('job'), job)
  await sh('kubectl wait -n shop --for condition=Complete --timeout 180s job/job')
  t.match(await sh('kubectl logs -n shop job/job'), /^api-/)
  await wait('its token is deleted', async () => (await tokensOf('shop/job')).length === 0)
})

t.test('a TCP probe of a closed port fails (istio.io#10119), and an HTTP preStop hook can still make calls (istio#26099)', async t => {
  const container = {
    startupProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1, failureThreshold: 120 },
    readinessProbe: { tcpSocket: { port: 8081 }, periodSeconds: 1 },
    lifecycle: { preStop: { httpGet: { port: 8080, path: '/pre-stop' } } },
  }
  await apply('shop', account('hooked'), pod('hooked', { container, env: { ON_STOP: 'http://api' } }))
  const events = 'kubectl get events -n shop --field-selector involvedObject.name=hooked'
  await wait('the failed probe', () => sh(`${events} | grep 'Readiness probe failed.*503'`))
  const [log] = await Promise.all([sh('kubectl logs -n shop -f hooked'), sh('kubectl delete -n shop pod/hooked')])
  t.match(log, /^pre-stop: 200 api-/)
})

t.test('several Services select one pod (consul-k8s#858), and each pod of a StatefulSet has an address (consul-k8s#373)', async t => {
  await apply(
    'shop',
    account('db'),
    workload('StatefulSet', 'db', { replicas: 2, serviceName: 'db', podManagementPolicy: 'Parallel' }),
    service('db', { clusterIP: 'None' }),
    service('db-any', { selector: { app: 'db' } }),
    service('db-primary', { selector: { 'statefulset.kubernetes.io/pod-name': 'db-1' } }),
    resource('ServiceDefaults', 'db', { transparentProxy: { dialedDirectly: true } }),
    allow('db', 'client'),
  )
  await rolledOut('-n shop statefulset/db')
  await wait('both pods', async () => (await responders('http://db-any')) === '200 db-0,200 db-1')
  t.equal(await responders('http://db-primary'), '200 db-1')
  await responds(t, await client(), 'http://db-0.db:8080', /^200 db-0$/)
})

t.test('a restarted sidecar keeps its token (consul-k8s#568, consul-k8s#1914), and replaces a deleted one', async t => {
  const before = await tokensOf('shop/db-1')
  await sh('kubectl exec -n shop db-1 -c isthmus-proxy -- kill 1')
  await sh("kubectl wait -n shop pod/db-1 --timeout 120s --for 'jsonpath={.status.initContainerStatuses[1].restartCount}=1'")
  await responds(t, await client(), 'http://db-primary', /^200 db-1$/)
  t.same(await tokensOf('shop/db-1'), [before[0]])
  await isthmus(`acl token delete --accessor-id ${before[0]}`)
  await wait('a new login', async () => (await tokensOf('shop/db-1')).length === 1)
  await responds(t, await client(), 'http://db-primary', /^200 db-1$/)
})

t.test('force-deleted pods leave no token and no instance (consul-k8s#540)', async t => {
  await sh('kubectl delete -n shop statefulset/db --cascade=orphan; kubectl delete -n shop pods -l app=db --force')
  await wait('no token', async () => (await tokensOf('shop/db-')).length === 0)
  await t.resolves(wait('no node', async () => !(await isthmus('catalog nodes')).includes('db--')))
})

t.test('without capabilities, pods pass Pod Security restricted', async t => {
  const restricted = { ...enabled, 'pod-security.kubernetes.io/enforce': 'restricted' }
  await namespace('strict', restricted)
  await apply('strict', account('strict'), account('wide'), service('strict'), allow('strict', 'client', 'strict'))
  await t.rejects(dryRun('strict', pod('strict')), /kubectl label namespace strict isthmus.mesh\/transparent-proxy=false/)
  await namespace('strict', { ...restricted, 'isthmus.mesh/transparent-proxy': 'false' })
  const strict = await startPod('strict', 'strict', { env: { LISTEN: '127.0.0.1' } })
  await responds(t, strict, 'http://api.shop', /^200 api-/)
  await responds(t, strict, 'http://strict', /^200 strict$/)
  await responds(t, await client(), 'http://strict.strict', /^200 strict$/)
  await t.rejects(fetch(`http://${strict.ip}:8080`))
  await apply('strict', pod('wide'))
  await wait("an app cannot bind the pod's address", () => sh('kubectl logs -n strict wide | grep EADDRINUSE'))
  t.notMatch(await sh('kubectl label namespace isthmus pod-security.kubernetes.io/enforce=restricted 2>&1'), /Warning/, "the chart's, too")
  await sh('kubectl delete namespace strict --wait=false')
})

// In CI: kubernetes/resources.
t.test('Synced carries the error of a bad resource, and a namespace writes only for its own services', { skip: onlyDeep }, async t => {
  const sources = [{ name: 'manual', permissions: [{ action: 'allow', http: { methods: ['GET'], pathExat: '/public' } }] }]
  const intentions = (list: object[]) => resource('ServiceIntentions', 'client', { destination: { name: 'client' }, sources: list })
  const refuses = (list: object[], reason: RegExp) => t.resolves(refused('kubectl apply -n shop -f -', reason, listOf(intentions(list))))
  await refuses(sources, /invalid config key.*pathExat/s)
  await refuses([{ name: 'manual', namespace: 'shop', action: 'allow' }], /remove the field/)
  await apply('shop', intentions([]))
  await synced('-n shop serviceintentions/client')
  await apply('staging', allow('api', 'manual'), resource('ProxyDefaults', 'global', {}))
  t.match(await synced('-n staging serviceintentions/api', 'False'), /belongs to the namespace shop/)
  t.match(await synced('-n staging proxydefaults/global', 'False'), /create it in the namespace isthmus/)
  t.notMatch(await isthmus('config read --kind service-intentions --name api'), /manual/)
  await t.rejects(isthmus('intention delete client api'), /kubectl edit serviceintentions api -n shop/)
  await t.rejects(isthmus('unshare web --with api@west'), /Kubernetes manages/)
  await apply('shop', resource('ServiceResolver', 'api', { connectTimeout: '7s' }))
  await synced('-n shop serviceresolver/api')
  t.match(await isthmus('config read --kind service-resolver --name api'), /"ConnectTimeout": "7s"/)
  await sh('kubectl delete -n staging isthmus --all; kubectl delete -n shop serviceintentions/client')
})
