// Services behave as without the mesh. All cases run side by side in the namespace cases: first with `observe`, then with `enforce`.
import t, { type Test } from 'tap'
import {
  account,
  allow,
  allowObserve,
  apply,
  image,
  isthmus,
  namespace,
  pods,
  resource,
  responds,
  service,
  sh,
  startPod,
  tell,
  wait,
  workload,
} from './node.ts'

/** Each port answers `NAMESPACE/POD:PORT`, except that 8403 accepts only 127.0.0.1. */
function template(app: string, serviceAccountName: string, declared: object[] = [{ name: 'http', containerPort: 8080 }], annotations = {}) {
  const script = `cd /tmp; printf 'A:127.0.0.1\\nD:*\\n' >conf; httpd -c conf -p 0.0.0.0:8403
    for port in 8080 9102; do mkdir $port; echo $NAMESPACE/$HOSTNAME:$port >$port/index.html; httpd -p $port -h $port; done
    trap exit TERM; sleep 86400 & wait`
  const env = [{ name: 'NAMESPACE', valueFrom: { fieldRef: { fieldPath: 'metadata.namespace' } } }]
  return {
    metadata: { labels: { app }, annotations },
    spec: { serviceAccountName, containers: [{ name: 'app', image, command: ['sh', '-c', script], env, ports: declared }] },
  }
}

function server(name: string, ...options: Parameters<typeof template>): object {
  const { metadata, spec } = template(...options)
  return { apiVersion: 'v1', kind: 'Pod', metadata: { ...metadata, name }, spec }
}

const port = (number: number, targetPort: number | string = number) => ({ name: `p${number}`, port: number, targetPort })
const cache = [account('cache'), server('cache', 'cache', 'cache'), service('cache')]
const manifests = [
  ...['second', 'several', 'half', 'checkout', 'suite'].map(account),
  workload('StatefulSet', 'ledger', {
    replicas: 2,
    serviceName: 'ledger',
    podManagementPolicy: 'Parallel',
    template: template('ledger', 'default'),
  }),
  service('ledger', { clusterIP: 'None', ports: [port(8080)] }),
  service('sticky', { selector: { app: 'ledger' }, sessionAffinity: 'ClientIP' }),
  server('second', 'second', 'second', [{ containerPort: 9102 }, { name: 'http', containerPort: 8080 }]),
  service('second'),
  server('several', 'several', 'several', []),
  service('several', { ports: [port(80, 8080), port(9102), port(8403)] }),
  server('half-new', 'half', 'half'),
  server('half-old', 'half', 'half', undefined, { 'isthmus.mesh/connect-inject': 'false' }),
  service('half'),
  server('checkout-live', 'checkout', 'checkout'),
  server('checkout-preview', 'checkout-preview', 'checkout'),
  service('checkout'),
  server('storefront', 'storefront', 'suite'),
  server('backoffice', 'backoffice', 'suite'),
  service('storefront'),
  service('backoffice'),
  ...cache,
]

const visitor = async () => (await pods('visitor', 'cases'))[0]!

async function responders(url: string): Promise<string[]> {
  const caller = await visitor()
  const results = await Promise.all(Array.from({ length: 30 }, () => tell(caller, 'call', url)))
  return [...new Set(results)].sort()
}

async function reaches(t: Test, what: string, url: string, ...expected: string[]): Promise<void> {
  const isExpected = async () => {
    const found = (await responders(url)).join()
    return found === expected.map(each => `200 ${each}`).join() || Promise.reject(new Error(found))
  }
  await t.resolves(wait(url, isExpected), what)
}

async function behavesAsWithoutMesh(t: Test): Promise<void> {
  await reaches(t, 'a headless Service, with the account default', 'http://ledger-1.ledger:8080', 'cases/ledger-1:8080')
  await reaches(t, "a pod's address", `http://${(await pods('several', 'cases'))[0]!.ip}:9102`, 'cases/several:9102')
  await reaches(t, 'the targeted port is declared second', 'http://second', 'cases/second:8080')
  await reaches(t, 'an undeclared port', 'http://several', 'cases/several:8080')
  await reaches(t, 'a further port', 'http://several:9102', 'cases/several:9102')
  await reaches(t, 'pods with and without a sidecar', 'http://half', 'cases/half-new:8080', 'cases/half-old:8080')
  await reaches(t, 'one of two apps with one account', 'http://storefront', 'cases/storefront:8080')
  await reaches(t, 'the other one', 'http://backoffice', 'cases/backoffice:8080')
  await reaches(t, 'a name in two namespaces', 'http://cache', 'cases/cache:8080')
  await reaches(t, 'the same name in the other one', 'http://cache.twins', 'twins/cache:8080')
  await reaches(t, 'a mesh name leads only to the selected pod', 'http://checkout.virtual.consul', 'cases/checkout-live:8080')
  await responds(t, await visitor(), 'http://several:8403', /^403 .*Forbidden/s)
  await responds(t, await visitor(), 'http://sticky', /^200 /)
  t.match((await responders('http://sticky')).join(), /^200 cases\/ledger-\d:8080$/, 'session affinity')
}

t.test('with observe, Services need no resources', async t => {
  await allowObserve()
  for (const name of ['cases', 'twins']) await namespace(name, { 'isthmus.mesh/inject': 'observe' })
  await wait('the account default', () => sh('kubectl get -n cases serviceaccount/default'))
  await apply('cases', ...manifests)
  await startPod('cases', 'visitor')
  await apply('twins', ...cache)
  for (const name of ['cases', 'twins']) await sh(`kubectl wait -n ${name} --for condition=Ready --timeout 300s pods --all`)
  await behavesAsWithoutMesh(t)
  const address = await sh("kubectl get -n cases service/half -o jsonpath='{.spec.clusterIP}'")
  const plain = await sh(`for _ in $(seq 40); do curl -sS ${address}; done | sort -u`)
  t.equal(plain, 'cases/half-new:8080\ncases/half-old:8080', 'a caller outside the mesh reaches pods with and without a sidecar')
})

t.test('a peer reaches only the pod that the Service selects, and only if an intention allows it', async t => {
  const exported = (...names: string[]) =>
    apply('isthmus', resource('ExportedServices', 'default', { services: names.map(name => ({ name, consumers: [{ peer: 'west' }] })) }))
  const fromPeer = async (expected: RegExp) => {
    const call = 'curl -s -x 127.0.0.1:9191 http://checkout.virtual.east.consul'
    const found = await sh(`for _ in $(seq 20); do echo "$(${call})"; done | sort -u`)
    return expected.test(found) || Promise.reject(new Error(found))
  }
  await apply('cases', resource('ServiceDefaults', 'checkout', { protocol: 'http' }))
  await exported('web', 'checkout')
  await t.resolves(
    wait('the denial', () => fromPeer(/^RBAC: access denied$/)),
    'observe allows a peer nothing',
  )
  await apply('cases', allow('checkout', 'visitor', 'api@west'))
  await wait('the intention', () => fromPeer(/^cases\/checkout-live:8080$/m))
  await t.resolves(fromPeer(/^cases\/checkout-live:8080$/), 'the preview gets no call')
  await exported('web')
})

t.test('with enforce, they need only intentions', async t => {
  await sh('kubectl label --overwrite namespace cases twins isthmus.mesh/inject=enforce')
  for (const url of ['http://several', 'http://several:9102', 'http://ledger-1.ledger:8080', 'http://cache.twins'])
    await responds(t, await visitor(), url, /^error ECONNRESET$/)
  await apply('cases', ...['ledger', 'second', 'several', 'half', 'suite', 'cache'].map(name => allow(name, 'visitor')))
  await apply('twins', allow('cache-in-ns-twins', 'visitor'))
  await behavesAsWithoutMesh(t)
  await responds(t, await visitor(), `http://${(await pods('second', 'cases'))[0]!.ip}:9102`, /^error ECONNRESET$/)
})

t.test("why --live works in the server's pod", async t => {
  const why = (call: string) => isthmus(`why ${call} --live`)
  t.match(await why('visitor http://checkout/missing'), /^allow: [^]*answered with 404[^]*same result as above/m, 'HTTP')
  t.match(await why('second http://checkout'), /^deny: [^]*answered with 403[^]*same result as above/m, 'denied HTTP')
  t.match(await why('visitor http://several:9102'), /is a further port of several[^]*^allow: [^]*stays open/m, 'a further port')
  t.match(await why('visitor http://ledger-1.ledger:8080'), /the pod cases\/ledger-1 is[^]*^allow: /m, 'a pod of a headless Service')
})

t.test('remove the cases', async () => void (await sh('kubectl delete namespace cases twins --wait=false')))
