// Peers the chart with west, a cluster on the node, by the resources of consul-k8s. West keeps running for the later scenarios.
import t from 'tap'
import { allow, apply, nodeAddress, resource, sh, wait } from './node.ts'

// kube-proxy drops connections from the node's address to 127.0.0.1, so the app has a stated source address.
const configuration = `
secure = false
datacenter = "west"
data_dir = "west-data"
bind_addr = "${nodeAddress}"
services { name = "api", port = 9090, connect { sidecar_service {} } }
config_entries {
  bootstrap { Kind = "service-defaults", Name = "api", Protocol = "http", Meta { isthmus-source-address = "127.0.0.6" } }
  bootstrap { Kind = "exported-services", Name = "default", Services { Name = "api", Consumers { Peer = "east" } } }
  bootstrap { Kind = "service-intentions", Name = "api", Sources { Name = "web", Peer = "east", Action = "allow" } }
}
`

const start = `
node -e 'http.createServer((_, response) => response.end("api of west\\n")).listen(9090, "127.0.0.1")' &
isthmus agent --config-file west.hcl &
until isthmus members; do sleep 1; done
isthmus sidecar --for api --http-proxy 127.0.0.1:9191 &
isthmus gateway --address ${nodeAddress}:8443 &
isthmus peering establish --name east --peering-token @token
`

t.test('a peering token, an export and an intention allow calls in both directions', { bail: true }, async t => {
  await apply('default', allow('web', 'api@west'))
  await apply(
    'isthmus',
    resource('ExportedServices', 'default', { services: [{ name: 'web', consumers: [{ peer: 'west' }] }] }),
    resource('PeeringAcceptor', 'west', { peer: { secret: { name: 'west-token', key: 'data' } } }),
  )
  const token = await wait('the token', () => sh("kubectl get secret west-token -n isthmus -o jsonpath='{.data.data}'"))
  await sh('base64 -d >token', token)
  await sh('cat >west.hcl', configuration)
  await sh(`{${start}} &>>../log/west.log`)
  const hostCall = 'curl -sf -x 127.0.0.1:9191 http://web.virtual.east.consul'
  const podCall = 'kubectl exec deployment/web -- wget -qO- http://api.virtual.west.consul'
  t.equal(await wait("the host's call", () => sh(hostCall)), 'web of east', 'the host calls the pod')
  t.equal(await wait("the pod's call", () => sh(podCall)), 'api of west', 'the pod calls the host')
  await sh('kubectl delete deployment web --wait=false')
})
