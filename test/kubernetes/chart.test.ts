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
  const only = ['server', 'mesh-gateway'].flatMap(name => ['--show-only', `templates/${name}.yaml`])
  const objects = parseAllDocuments(execFileSync('helm', [...args, ...only], { encoding: 'utf8', stdio: 'pipe' })).map(each => each.toJS())
  const specOf = (kind: string, name: string) => objects.find(each => each.kind === kind && each.metadata.name === name).spec
  return {
    caVolume: specOf('StatefulSet', 'isthmus').template.spec.volumes.find((each: { name: string }) => each.name === 'ca'),
    trafficPolicy: specOf('Service', 'isthmus-mesh-gateway').externalTrafficPolicy,
  }
}

const item = (key: string, path = key) => ({ key, path })

t.test("ca.anchorSecret replaces the ca.crt of the issuer's Secret", { skip }, async t => {
  t.strictSame(render('ca.existingSecret=issuer').caVolume, { name: 'ca', secret: { secretName: 'issuer' } }, 'by default, it is used')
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
