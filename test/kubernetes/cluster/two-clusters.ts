// A second Kubernetes, north, runs inside the first and is joined to it by a veth. The two peer through their mesh gateways, by resources alone.
import { join } from 'node:path'
import t from 'tap'
import { encodeInvitation } from '../../../src/wire/sharing/invitation.ts'
import {
  account,
  apply,
  chart,
  image,
  isthmus,
  listOf,
  namespace,
  pod,
  reserve,
  resource,
  responds,
  sh,
  startPod,
  wait,
  workDir,
} from './node.ts'

const lab = `KUBE_DIR=${join(workDir, 'north')} KUBE_NUMBER=1 "$CHECKOUT/test/kubernetes/cluster/kube.sh"`
const north = (command: string, input?: string) => sh(`${lab} in ${command}`, input)
const applyInNorth = (inNamespace: string, ...items: object[]) => north(`kubectl apply -n ${inNamespace} -f -`, listOf(...items))
const alias = (name: string, externalName: string) => ({
  apiVersion: 'v1',
  kind: 'Service',
  metadata: { name },
  // istio#13193: the ports of an ExternalName changed how it was routed.
  spec: { type: 'ExternalName', externalName, ports: [{ name: 'http', port: 80 }] },
})
const synced = (what: string, expected: RegExp) =>
  wait(`${what} is ${expected}`, async () => expected.test(await sh(`kubectl get ${what} -n trade --no-headers`)))

async function installNorth(): Promise<void> {
  await sh(`${lab} up; ${lab} join; ctr -n k8s.io images export - ${image} | ${lab} load -`)
  const nodeAffinity = { required: { nodeSelectorTerms: [{ matchExpressions: [{ key: 'kubernetes.io/hostname', operator: 'Exists' }] }] } }
  const spec = { capacity: { storage: '2Gi' }, accessModes: ['ReadWriteOnce'], local: { path: '/var/lib/volume' }, nodeAffinity }
  await north('mkdir /var/lib/volume')
  await applyInNorth('default', { apiVersion: 'v1', kind: 'PersistentVolume', metadata: { name: 'server' }, spec })
  const gateway =
    'meshGateway.replicas=1,meshGateway.service.type=NodePort,meshGateway.service.nodePort=30443,meshGateway.wanAddress=10.245.0.1:30443'
  await north(`helm install ${chart} --create-namespace --set image=${image},datacenter=north,${gateway} --wait`)
  await north('kubectl label namespace default isthmus.mesh/inject=enabled')
}

t.test('two Kubernetes clusters peer, and call each other through Share resources', async t => {
  t.teardown(async () => {
    await sh(`cp -R north/log ../log/north || true; ${lab} down`)
    await sh(
      'kubectl delete --ignore-not-found -n isthmus peeringacceptor/north peerpolicy/north; kubectl delete namespace trade --wait=false',
    )
    await wait('the end of the imports', () => isthmus('config delete --kind imported-services --name north'))
  })
  await namespace('trade', { 'isthmus.mesh/inject': 'enabled' })
  const [orders] = await Promise.all([startPod('trade', 'orders'), installNorth()])
  const peering = { peer: { secret: { name: 'peering-token' } } }
  await apply('isthmus', resource('PeeringAcceptor', 'north', peering))
  const token = await wait('the token', () => sh("kubectl get secret peering-token -n isthmus -o jsonpath='{.data.data}'"))
  await applyInNorth(
    'isthmus',
    {
      apiVersion: 'v1',
      kind: 'Secret',
      metadata: { name: 'peering-token' },
      stringData: { data: encodeInvitation(atob(token), '2999-01-01T00:00:00Z') },
    },
    resource('PeeringDialer', 'east', peering),
    resource('PeerPolicy', 'east', { shareFrom: ['default'] }),
  )
  await reserve('orders', 'trade')
  await applyInNorth(
    'default',
    account('stock'),
    pod('stock'),
    resource('ServiceDefaults', 'stock', { protocol: 'http' }),
    resource('Share', 'stock', { with: ['orders@east'], methods: ['GET'], for: '1h' }),
    alias('partner', 'orders.virtual.east.consul'),
  )

  const share = resource('Share', 'orders', { with: ['stock@north'] })
  const imported = resource('Import', 'stock', { services: ['stock@north'], for: ['orders'] })
  const resources = listOf(
    resource('ServiceDefaults', 'orders', { protocol: 'http' }),
    share,
    imported,
    alias('partner', 'stock.virtual.north.consul'),
  )
  // The API server skips a validation that takes over 5 s.
  const warning = /^Warning: the namespace trade may not share with north/m
  await wait('the warning', async () => warning.test(await sh('kubectl apply -n trade --dry-run=server -f - 2>&1', resources)))
  await sh('kubectl apply -n trade -f -', resources)
  await synced('share/orders', /False .*spec.shareFrom of the PeerPolicy north/)
  await apply('isthmus', resource('PeerPolicy', 'north', { shareFrom: ['trade'], importInto: ['trade'] }))
  await north('kubectl wait --for condition=Ready --timeout 180s pod/stock')
  const stock = { ip: await north("kubectl get pod stock -o jsonpath='{.status.podIP}'") }
  await responds(t, orders, 'http://stock.virtual.north.consul', /^200 .*stock/)
  await responds(t, orders, 'http://partner', /^200 .*stock/)
  await responds(t, stock, 'http://partner', /^200 .*orders/)
  t.match(await sh('kubectl exec -n trade orders -c app -- wget -qO- http://partner.trade'), /stock/, "busybox's resolver finds it, too")

  await isthmus('unshare --peer north')
  await responds(t, stock, 'http://partner', /^(?!200 )/)
  await sh('kubectl delete share orders -n trade')
  await apply('trade', share)
  await synced('share/orders', /False .*isthmus share --resume north/)
  await isthmus('share --resume north')
  await responds(t, stock, 'http://partner', /^200 .*orders/)
})
