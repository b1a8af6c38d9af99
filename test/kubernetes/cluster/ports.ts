// The ports of one pod: further names, the addresses that its app binds, and calls to its own address and during its termination.
import t from 'tap'
import {
  account,
  allow,
  allowObserve,
  apply,
  image,
  isthmus,
  namespace,
  pods,
  refused,
  responds,
  service,
  sh,
  startPod,
  tell,
  wait,
} from './node.ts'

/** Each port answers with its number. 8080 is bound to the pod's address, and 9901 to loopback. */
const script = `cd /tmp; for at in $POD_IP:8080 0.0.0.0:9090 0.0.0.0:7000 127.0.0.1:9901; do port=\${at#*:}; mkdir $port; echo $port >$port/index.html; httpd -p $at -h $port; done
  until [ -e /tmp/end ]; do sleep 1; done`
const annotations = {
  'consul.hashicorp.com/connect-service': 'panel,panel-admin',
  'consul.hashicorp.com/connect-service-port': '8080,9090',
}
const container = {
  name: 'app',
  image,
  command: ['sh', '-c', script],
  env: [{ name: 'POD_IP', valueFrom: { fieldRef: { fieldPath: 'status.podIP' } } }],
  readinessProbe: { httpGet: { port: 8080 }, periodSeconds: 1, timeoutSeconds: 20 },
}
const panel = {
  apiVersion: 'v1',
  kind: 'Pod',
  metadata: { name: 'panel', labels: { app: 'panel' }, annotations },
  spec: { serviceAccountName: 'panel', terminationGracePeriodSeconds: 600, containers: [container] },
}
const ports = [8080, 9090, 9901].map(port => ({ name: `p${port}`, port }))
const found = async (app: string) => (await pods(app, 'ports'))[0]!
const label = (value: string) => sh(`kubectl label --overwrite namespace ports isthmus.mesh/inject=${value}`)

t.test('observe opens what was open without the mesh, and nothing else', async t => {
  await allowObserve()
  await namespace('ports', { 'isthmus.mesh/inject': 'observe' })
  const misspelled = 'kubectl label --overwrite namespace ports isthmus.mesh/inject=observed'
  await t.resolves(refused(misspelled, /not a value of the label/), 'a misspelled label is refused at admission')
  await apply('ports', account('panel'), panel, service('panel', { ports }))
  const caller = await startPod('ports', 'operator')
  await t.resolves(sh('kubectl wait -n ports --for condition=Ready --timeout 300s pod/panel'), "a probe reaches the pod's address")
  const { ip } = await found('panel')
  for (const url of ['http://panel:8080', 'http://panel:9090', `http://${ip}:7000`]) await responds(t, caller, url, /^200 \d+$/)
  t.equal(await sh(`curl -sS ${ip}:7000`), '7000', 'plaintext at a port that no Service targets')
  await t.rejects(sh(`curl -sS ${ip}:9901`), /reset/i, 'a port on loopback stays private for plaintext')
  t.match(await tell(caller, 'call', 'http://panel:9901'), /^error/, 'and for the mesh')
  t.equal(await sh(`kubectl exec -n ports panel -c app -- wget -qO- ${ip}:8080`), '8080', 'a pod calls its own address (istio#7563)')
})

t.test('each name has its own intentions, by whatever address it is called', async t => {
  const [caller, { ip }] = [await found('operator'), await found('panel')]
  await apply('ports', allow('panel', 'operator'))
  await label('enforce')
  for (const host of ['panel:9090', `${ip}:9090`, 'panel-admin.virtual.consul', `${ip}:7000`])
    await responds(t, caller, `http://${host}`, /^error ECONNRESET$/)
  for (const host of ['panel:8080', `${ip}:8080`, 'panel.virtual.consul']) await responds(t, caller, `http://${host}`, /^200 8080$/)
  await apply('ports', allow('panel-admin', 'operator'))
  for (const host of ['panel:9090', `${ip}:9090`, 'panel-admin.virtual.consul']) await responds(t, caller, `http://${host}`, /^200 9090$/)
})

t.test('refused callers are events on the pod, and fail the check', async t => {
  const { ip } = await found('panel')
  const event = (reason: string, text: string) =>
    wait(reason, () => sh(`kubectl get events -n ports --field-selector reason=${reason} -o jsonpath='{..message}' | grep '${text}'`))
  await t.rejects(sh(`curl -sS ${ip}:8080`), 'plaintext is refused')
  t.match(await event('MeshPlaintextRefused', 'Port 8080 .* from a node'), /exclude-inbound-ports/, 'a caller outside the mesh')
  t.match(await event('MeshPortClosed', 'Port 7000 .* from pod/operator'), /to the ports of a Service/, 'a closed port')
  const failure = /failed +Port 8080 of pod\/panel in ports refused plaintext/
  const check = async () => failure.test(await isthmus('check || true')) || Promise.reject(new Error('no such line'))
  await t.resolves(wait('the line of check', check))
})

t.test('a terminating pod is still reached at its address', async t => {
  const [caller, { ip }] = [await found('operator'), await found('panel')]
  await sh('kubectl delete -n ports pod/panel --wait=false')
  await wait('the drain', () => sh('kubectl exec -n ports panel -c isthmus-proxy -- ls /run/isthmus/state/stopping'))
  await responds(t, caller, 'http://panel.virtual.consul', /^error ECONNRESET$/)
  for (const port of [8080, 9090]) await responds(t, caller, `http://${ip}:${port}`, new RegExp(`^200 ${port}$`))
  await sh('kubectl exec -n ports panel -c app -- touch /tmp/end; kubectl delete namespace ports --wait=false')
})
