// A customer without cluster rights applies examples/customer/kubernetes.yaml, and its vendor runs the chart.
import { readFileSync } from 'node:fs'
import t from 'tap'
import { apply, image, isthmus, namespace, provideVolume, resource, responds, rolledOut, service, sh, startPod } from './node.ts'

t.test('a customer in one namespace shares and imports a service', async t => {
  t.teardown(async () => {
    await isthmus('peering offboard --name acme').catch(() => {})
    await sh('kubectl delete namespace acme vendor --wait=false')
  })
  await namespace('acme', { 'pod-security.kubernetes.io/enforce': 'restricted' })
  await namespace('vendor', { 'isthmus.mesh/inject': 'enabled' })
  await sh('kubectl create rolebinding customer -n acme --clusterrole edit --user customer')
  await apply('acme', service('hook', { ports: [{ port: 8080 }] }))
  await apply('vendor', resource('ServiceDefaults', 'billing', { protocol: 'http' }))
  const [hook, billing] = await Promise.all([startPod('acme', 'hook'), startPod('vendor', 'billing'), provideVolume('customer')])
  const invitation = await isthmus('invite acme 2>advice')
  await isthmus((await sh('cat advice')).split('Next: isthmus ')[1]!.replace('SERVICE', 'billing'))
  const manifest = readFileSync('examples/customer/kubernetes.yaml', 'utf8')
    .replace('PASTE THE INVITATION HERE', invitation.replaceAll('\n', '\n    '))
    .replace('localhost/isthmus', image)
    .replace('with: vendor', 'with: billing@east')
    .replace('api@vendor', 'billing@east')
  await sh('kubectl apply -n acme --as customer -f -', manifest)
  const callsPass = async () => {
    await rolledOut('statefulset/isthmus -n acme')
    await responds(t, hook, 'http://vendor-api', /^200 .*billing/)
    await responds(t, billing, 'http://hook.virtual.acme.consul', /^200 .*hook/)
  }
  await callsPass()
  await sh('kubectl delete -n acme secret/isthmus-invitation pod/isthmus-0')
  await callsPass()

  const customer = (args: string) => sh(`kubectl exec -n acme isthmus-0 -- isthmus ${args} 2>&1`)
  t.match(await customer('share hook --with east'), 'write SERVICE@east in place of east', 'a bare name admits no pod')
  t.match(await customer('share hook --with billing@east'), 'call the host name hook.virtual.acme.consul')
  await sh('kubectl apply -n acme --as customer -f -', manifest.replace('with: billing@east', '{ with: billing@east, path: /v1 }'))
  // A change of the pod makes the kubelet update its volumes now, and not within a minute.
  await sh('kubectl annotate -n acme pod/isthmus-0 changed=yes')
  await responds(t, billing, 'http://hook.virtual.acme.consul', /^403 /)
})
