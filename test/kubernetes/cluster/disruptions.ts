// Updates and outages under load: from a pod to pods, from a pod to the peer, and from the peer to pods.
import { onlyDeep } from '../../support/deep.ts'
import t, { type Test } from 'tap'
import {
  account,
  allow,
  apply,
  chart,
  dryRun,
  image,
  isthmus,
  namespace,
  nodeAddress,
  pod,
  pods,
  provideLoadBalancer,
  provideVolume,
  reserve,
  resource,
  responds,
  rolledOut,
  service,
  sh,
  startPod,
  template,
  terminated,
  tokensOf,
  underLoad,
  wait,
  workload,
} from './node.ts'

const injects = () => wait('the webhook', async () => (await dryRun('shop', pod('api'))).includes('isthmus-proxy'))

async function withoutLoss(t: Test, action: () => Promise<unknown>): Promise<void> {
  const [client, host] = [(await pods('client'))[0]!, { ip: nodeAddress }]
  await underLoad(
    t,
    [
      [client, 'http://api', 'http://api.virtual.west.consul'],
      [host, 'http://api.virtual.east.consul'],
    ],
    () => action().then(() => terminated()),
  )
}

t.test('both clusters share api', { bail: true }, async () => {
  await apply('isthmus', resource('ExportedServices', 'default', { services: [{ name: 'api', consumers: [{ peer: 'west' }] }] }))
  const intentions = { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'client', Peer: 'east', Action: 'allow' }] }
  await sh('isthmus config write -', JSON.stringify(intentions))
  await sh(`POD_IP=${nodeAddress} http_proxy=http://127.0.0.1:9191 node "$CHECKOUT/dist/test/kubernetes/cluster/app.js" &>../log/app.log &`)
})

t.test('a rolling update', t =>
  withoutLoss(t, () => sh('kubectl rollout restart -n shop deployment/api').then(() => rolledOut('-n shop deployment/api'))),
)

// In CI: kubernetes/services, kubernetes/pod-proxy and the rolling update above.
t.test('a rolling update of a single pod with the protocol tcp, whose app closes its connections', { skip: onlyDeep }, async t => {
  const spec = { template: template('stream', { env: { GRACEFUL: '1' } }) }
  await apply('shop', account('stream'), workload('Deployment', 'stream', spec), service('stream'), allow('stream', 'client'))
  await underLoad(t, [[(await pods('client'))[0]!, 'http://stream']], async () => {
    await sh('kubectl rollout restart -n shop deployment/stream')
    await rolledOut('-n shop deployment/stream')
    await terminated()
  })
})

t.test('a pod deletion', { skip: onlyDeep }, t =>
  withoutLoss(t, async () => {
    const { name } = (await pods('api'))[0]!
    t.equal((await tokensOf(`shop/${name}`)).length, 1)
    await sh(`kubectl delete -n shop pod/${name}`)
    await rolledOut('-n shop deployment/api')
    await wait('its token is deleted', async () => (await tokensOf(`shop/${name}`)).length === 0)
  }),
)

// In CI: kubernetes/chart, kubernetes/pods and the upgrade below.
t.test('a replacement of the server, with a sidecar restart and a pod deletion meanwhile', { skip: onlyDeep }, t =>
  withoutLoss(t, async () => {
    await sh('kubectl scale -n isthmus statefulset/isthmus --replicas 0; kubectl wait -n isthmus --for delete pod/isthmus-0')
    await t.rejects(dryRun('shop', pod('api')), /failed calling webhook/, 'no pod starts without its sidecar (consul-helm#962)')
    await t.resolves(dryRun('shop', pod('api', { annotations: { 'consul.hashicorp.com/connect-inject': 'false' } })))
    await sh('kubectl label namespace kube-system isthmus.mesh/inject=enabled')
    await t.resolves(dryRun('kube-system', pod('default')), 'kube-system is never blocked (consul-k8s#745)')
    await sh('kubectl exec -n shop deployment/stream -c isthmus-proxy -- kill 1')
    await sh("kubectl wait -n shop pods -l app=stream --timeout 120s --for 'jsonpath={.status.initContainerStatuses[1].restartCount}=1'")
    await responds(t, (await pods('client'))[0]!, 'http://stream', /^200 /)
    const { name } = (await pods('api'))[0]!
    await sh(`kubectl delete -n shop pod/${name}; kubectl scale -n isthmus statefulset/isthmus --replicas 1`)
    await rolledOut('-n isthmus statefulset/isthmus')
    await rolledOut('-n shop deployment/stream')
    await responds(t, (await pods('client'))[0]!, 'http://stream.virtual.consul', /^200 /)
    await rolledOut('-n shop deployment/api')
    await wait('its token is deleted', async () => (await tokensOf(`shop/${name}`)).length === 0)
  }),
)

t.test('helm upgrade to another image, after which injection works (linkerd2#1898)', t =>
  withoutLoss(t, async () => {
    const next = `${image}-${Date.now()}`
    await sh(`ctr -n k8s.io images tag ${image} ${next}`)
    await t.rejects(sh(`helm upgrade ${chart} --set image=${next}`), /peers know it as east/)
    await sh(`helm upgrade ${chart} --reset-then-reuse-values --set image=${next},partitions.staging=staging --wait`)
    await injects()
    t.match(await dryRun('shop', pod('api')), next)
    t.equal(await sh("kubectl get -n isthmus configmap/isthmus-names -o jsonpath='{.data.api}'"), 'shop')
  }),
)

t.test('in a partition of its own, a namespace repeats a name without getting its identity', async t => {
  await namespace('staging', { 'isthmus.mesh/inject': 'enabled' })
  await apply('staging', service('client'), allow('client', 'client'))
  const twin = await startPod('staging', 'client')
  await responds(t, twin, 'http://client.staging', /^200 client$/)
  const exported = [{ peer: 'west' }, { partition: 'staging' }]
  await apply('isthmus', resource('ExportedServices', 'default', { services: [{ name: 'api', consumers: exported }] }))
  await responds(t, twin, 'http://api.virtual.default.ap.consul', /^403 /)
  await responds(t, twin, 'http://api.shop', /^403 /)
  await sh('kubectl delete -n staging pod/client')
})

t.test('an API server restart, with changes that the expired watches have missed', { skip: onlyDeep }, t =>
  withoutLoss(t, async () => {
    await apply('shop', resource('ServiceResolver', 'before', {}))
    await startPod('shop', 'missed')
    const server = (await sh("kubectl get -n isthmus pod/isthmus-0 -o jsonpath='{.status.containerStatuses[0].containerID}'")).split(
      '//',
    )[1]
    const restart = '"$CHECKOUT/test/kubernetes/cluster/kube.sh" restart-api'
    await sh(restart)
    await apply('shop', resource('ServiceResolver', 'between', {}))
    await sh('kubectl wait -n shop --for condition=Synced --timeout 120s serviceresolver/between')
    await sh(`ctr -n k8s.io tasks pause ${server}; ${restart}`)
    await sh('kubectl delete -n shop pod/missed serviceresolver/before --force')
    await apply('shop', resource('ServiceResolver', 'after', {}))
    await sh(`ctr -n k8s.io tasks resume ${server}`)
    await wait('the entries', async () => (await isthmus('config list --kind service-resolver')) === 'after\napi\nbetween')
    await wait('the token is deleted', async () => (await tokensOf('shop/missed')).length === 0)
    t.equal((await tokensOf('shop/api-')).length, 2)
    // On a busy machine, the watches time out before they can expire.
    await wait('an expired watch', async () => {
      if ((await sh('kubectl logs -n isthmus isthmus-0')).includes('the watch has expired')) return true
      await sh(`ctr -n k8s.io tasks pause ${server}; ${restart}; ctr -n k8s.io tasks resume ${server}; sleep 5`)
      return false
    })
  }),
)

// In CI: kubernetes/pods and e2e/security/enrolment.
t.test('the webhook and running pods follow a new CA (linkerd2#5888)', { skip: onlyDeep }, async t => {
  const bundle = () => sh("kubectl get mutatingwebhookconfiguration isthmus -o jsonpath='{.webhooks[0].clientConfig.caBundle}' | base64 -d")
  const roots = (pem: string) => pem.match(/BEGIN/g)!.length
  const config = JSON.stringify({ Provider: 'consul', Config: { PrivateKeyType: 'ec', PrivateKeyBits: 384 } })
  await sh(
    "kubectl exec -i -n isthmus isthmus-0 -- sh -c 'cat > /tmp/ca.json; isthmus connect ca set-config --config-file /tmp/ca.json'",
    config,
  )
  await wait('the new bundle', async () => roots(await bundle()) === 2)
  await injects()
  await wait(
    "the pod's roots",
    async () => roots(await sh('kubectl exec -n shop client -c isthmus-proxy -- cat /run/isthmus/state/ca.pem')) === 2,
  )
  await responds(t, await startPod('shop', 'hooked'), 'http://api', /^200 api-/)
})

t.test('helm uninstall leaves nothing that blocks pods or namespaces (consul-k8s#954)', async t => {
  await sh('helm uninstall isthmus -n isthmus --wait')
  t.equal(await sh('kubectl get mutatingwebhookconfigurations,validatingwebhookconfigurations -o name'), '')
  await startPod('shop', 'plain')
  t.equal(await sh("kubectl get -n shop pod/plain -o jsonpath='{.spec.initContainers}'"), '')
  await t.resolves(sh('kubectl delete namespace shop staging isthmus --timeout 180s'))
})

// In CI: kubernetes/chart, kubernetes/resources and agent/mesh/peering/several-servers.
t.test('three servers on etcd dial a peer, and survive the loss of their leader', { skip: onlyDeep }, async t => {
  const url = `https://${nodeAddress}:3379`
  const tls = '--cert-file ../lab.crt --key-file ../lab.key --trusted-ca-file ../ca.crt --client-cert-auth'
  await sh(
    `etcd --data-dir /run/mesh-etcd --listen-client-urls ${url} --advertise-client-urls ${url} --listen-peer-urls http://127.0.0.1:3380 ${tls} &>../log/mesh-etcd.log &`,
  )
  await namespace('isthmus', {})
  const secret = 'kubectl create secret generic -n isthmus'
  await sh(`${secret} isthmus-etcd --from-file ../ca.crt,tls.crt=../lab.crt,tls.key=../lab.key --from-literal encrypt=$(isthmus keygen)`)
  for (const name of ['a', 'b', 'c']) await provideVolume(name)
  const values = `image=${image},datacenter=north,meshGateway.replicas=1,server.etcd.endpoints={${url}}`
  await Promise.all([sh(`helm install ${chart} --set '${values}' --wait`), provideLoadBalancer()])

  await reserve('client', 'default')
  await sh(`isthmus peering generate-token --name north > data; ${secret} west --from-file data`)
  await sh('isthmus services export --name api --consumer-peers north')
  const intentions = { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'client', Peer: 'north', Action: 'allow' }] }
  await sh('isthmus config write -', JSON.stringify(intentions))
  await apply('isthmus', resource('PeeringDialer', 'west', { peer: { secret: { name: 'west' } } }))
  const client = await startPod('default', 'client')
  await underLoad(t, [[client, 'http://api.virtual.west.consul']], async () => {
    const peers = await isthmus('operator raft list-peers')
    t.equal(peers.match(/^isthmus-\d/gm)!.length, 3)
    await sh(`kubectl delete -n isthmus pod/${/^(isthmus-\d).*leader/m.exec(peers)![1]}`)
    await apply('default', account('late'), service('late'), allow('late', 'client'))
    await startPod('default', 'late')
    await responds(t, client, 'http://late', /^200 late$/)
    await rolledOut('-n isthmus statefulset/isthmus')
  })
})
