// Values of the Helm chart, as `helm template` renders them without a cluster.
import { execFileSync } from 'node:child_process'
import t from 'tap'
import { parseAllDocuments } from 'yaml'
import { needsProgram } from '../support/needs.ts'

// CI installs Helm there.
process.env['PATH'] += ':.build/kube/bin'
const skip = needsProgram('helm')

function render(values: string) {
  const args = [
    'template',
    'isthmus',
    'deploy/helm/isthmus',
    '--kube-version',
    '1.34.0',
    '-n',
    'isthmus',
    '--set',
    `image=isthmus,${values}`,
  ]
  const only = ['server', 'mesh-gateway', 'webhook'].flatMap(name => ['--show-only', `templates/${name}.yaml`])
  const objects = parseAllDocuments(execFileSync('helm', [...args, ...only], { encoding: 'utf8', stdio: 'pipe' })).map(each => each.toJS())
  const specOf = (kind: string, name: string) => objects.find(each => each.kind === kind && each.metadata.name === name).spec
  return {
    servers: specOf('StatefulSet', 'isthmus'),
    webhooks: objects.find(each => each.kind === 'MutatingWebhookConfiguration').webhooks,
    caVolume: specOf('StatefulSet', 'isthmus').template.spec.volumes.find((each: { name: string }) => each.name === 'ca'),
    trafficPolicy: specOf('Service', 'isthmus-mesh-gateway').externalTrafficPolicy,
  }
}

const item = (key: string, path = key) => ({ key, path })

t.test("ca.anchorSecret replaces the ca.crt of the issuer's Secret", { skip }, async t => {
  t.throws(() => render('ca.existingSecret=issuer'), /may be your company's root/, 'it is not used unasked')
  t.strictSame(
    render('ca.existingSecret=issuer,ca.useCaCrtAsAnchor=true').caVolume,
    { name: 'ca', secret: { secretName: 'issuer' } },
    'it is used on request',
  )
  t.strictSame(
    render('ca.existingSecret=issuer,ca.anchorSecret=anchor').caVolume.projected.sources,
    [
      { secret: { name: 'issuer', items: [item('tls.crt'), item('tls.key')] } },
      { secret: { name: 'anchor', items: [item('tls.crt', 'ca.crt')] } },
    ],
    "the anchor's certificate is mounted without its key",
  )
  t.throws(() => render('ca.anchorSecret=anchor'), /needs ca.existingSecret/, 'an anchor without an issuer is refused')
})

t.test("the gateway's Service can preserve the addresses of clients", { skip }, async t => {
  const key = 'meshGateway.service.externalTrafficPolicy'
  t.equal(render('').trafficPolicy, undefined, 'by default, Kubernetes decides')
  t.equal(render(`${key}=Local`).trafficPolicy, 'Local', 'the value reaches the Service')
  t.throws(() => render(`${key}=local`), /externalTrafficPolicy/, 'a misspelt value is refused')
})

t.test('with etcd, three servers share its endpoints and one key', { skip }, async t => {
  const { replicas, template } = render('server.etcd.endpoints={https://a:2379,https://b:2379}').servers
  const variable = (name: string) => template.spec.containers[0].env.find((each: { name: string }) => each.name === name)
  t.equal(replicas, 3)
  t.equal(variable('ISTHMUS_AGENT_STORE_ETCD_ENDPOINTS').value, 'https://a:2379,https://b:2379')
  t.strictSame(variable('ISTHMUS_AGENT_ENCRYPT').valueFrom, { secretKeyRef: { name: 'isthmus-etcd', key: 'encrypt' } })
  t.throws(() => render('server.replicas=3'), /set server.etcd.endpoints/, 'several servers without etcd are refused')
})

t.test('without a server, no pod starts without its sidecar, and system pods are not blocked', { skip }, async t => {
  const { webhooks } = render('')
  for (const mode of ['enabled', 'opt-in']) {
    const { failurePolicy, namespaceSelector } = webhooks.find((each: { name: string }) => each.name === `${mode}.inject.isthmus.mesh`)
    const exempted = { key: 'kubernetes.io/metadata.name', operator: 'NotIn', values: ['kube-system', 'isthmus'] }
    t.strictSame([failurePolicy, namespaceSelector.matchExpressions[0]], ['Fail', exempted], mode)
  }
})
