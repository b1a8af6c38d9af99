// A resource says whether the proxies have confirmed it.
import t from 'tap'
import { checkedService } from '../../src/agent/state/catalog/catalog.ts'
import { ProxyConfig } from '../../src/mesh/catalog/service.ts'
import type { CustomResource } from '../../src/kubernetes/api/objects.ts'
import { eventually } from '../support/until.ts'
import { customPath } from './scene.ts'
import { startSharingScene } from './sharing-scene.ts'

const intentions = (name: string, action: string) => ({ destination: { name }, sources: [{ name: 'web', action }] })

t.test('a resource is not Enforced while a sidecar of its service is cut off', async t => {
  const { api, addPod, apply, remove } = await startSharingScene(t)
  const enforced = (name: string) =>
    (api.objects.get(customPath('shop', `serviceintentions/${name}`)) as CustomResource).status!.conditions![1]!
  const warnings = () => [...api.objects.values()].filter(each => each['reason'] === 'NotConfirmed')
  const pod = addPod('shop', 'api')
  await pod.login()
  await pod.register()

  t.match(await apply('shop', 'serviceintentions/api', intentions('api', 'allow')), /^True/, 'the write is not delayed')
  await eventually(() => enforced('api').status === 'False')
  t.match(enforced('api'), { type: 'Enforced', message: `the sidecar of api on ${pod.node} has no connection` }, 'the proxy is named')
  await apply('shop', 'serviceintentions/db', intentions('db', 'deny'))
  await t.resolves(
    eventually(() => enforced('db').status === 'True'),
    'another service is not affected',
  )

  await remove('shop', 'serviceintentions/api')
  await t.resolves(
    eventually(() => warnings().length === 2),
    'an event reports the unconfirmed deletion',
  )

  await apply('shop', 'serviceintentions/api', intentions('api', 'deny'))
  await eventually(() => enforced('api').status === 'False')
  pod.remove()
  await t.resolves(
    eventually(() => enforced('api').status === 'True'),
    'the denial is enforced once the pod is gone',
  )
})

t.test("a proxy that is down has not confirmed, and only the administrator sees another team's proxy", async t => {
  const { api, parts, apply } = await startSharingScene(t)
  const proxy = ProxyConfig.parse({ destinationServiceName: 'payroll' })
  const service = checkedService({ kind: 'connect-proxy', service: 'payroll-proxy', port: 20_000, proxy })
  const check = { checkId: 'listening', name: 'listening', serviceId: 'payroll-proxy', status: 'critical' }
  await parts.catalog.change({ register: [{ node: 'host-1', address: '127.0.0.1', service, check }] })
  async function enforced(namespace: string, rest: string, spec: object) {
    await apply(namespace, rest, spec)
    const read = () => (api.objects.get(customPath(namespace, rest)) as CustomResource).status!.conditions![1]!
    await eventually(() => read().status !== 'Unknown')
    return `${read().status} ${read().message}`
  }
  t.match(await enforced('isthmus', 'serviceintentions/payroll', intentions('payroll', 'deny')), /^False .* payroll on host-1 is down/)

  const gateway = checkedService({ kind: 'mesh-gateway', service: 'edge', port: 8443 })
  await parts.catalog.change({ register: [{ node: 'host-1', address: '127.0.0.1', service: gateway }] })
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop'] })
  t.match(await enforced('shop', 'shares/api', { with: ['web@west'] }), /^False A proxy or server outside this namespace [^.]+\.[^.]+\.$/)
})

t.test('deleting ImportedServices warns that it allows every caller', async t => {
  const { api, apply, remove } = await startSharingScene(t)
  t.match(await apply('isthmus', 'importedservices/west', { services: [] }), /^True/)
  await remove('isthmus', 'importedservices/west')
  const isWarned = () => [...api.objects.values()].some(each => /every service may call the peer west/.test(String(each['message'])))
  await t.resolves(eventually(isWarned))
})

t.test('a denial that names a Service instead of its mesh name says that it has no effect', async t => {
  const { cluster, addPod, addService, apply } = await startSharingScene(t)
  const { address } = addPod('shop', 'acme-ledger')
  addService('shop', 'ledger', { selector: { app: 'acme-ledger' } })
  await eventually(() => cluster.endpoints.slicesAt(address).length > 0 && cluster.endpoints.podAt(address) !== undefined)
  t.match(await apply('shop', 'serviceintentions/ledger', intentions('ledger', 'deny')), /no effect .* the mesh name acme-ledger/)
  t.equal(await apply('shop', 'serviceintentions/ledger', intentions('acme-ledger', 'deny')), 'True', 'the right name has no warning')
})
