// A host whose egress proxy is set only for its own processes, and not for the shell of its operator.
import t from 'tap'
import { encodeInvitation } from '../../../src/wire/sharing/invitation.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLinux } from '../../support/needs.ts'
import { startConnectProxy, type ConnectProxy } from '../../support/network/connect-proxy.ts'
import { startCluster } from '../../support/scenes/advice-scene.ts'
import { hostNamed, stopHosts } from '../../support/scenes/up-hosts.ts'
import { until } from '../../support/until.ts'

t.setTimeout(300_000)

await t.test('behind an egress proxy', { skip: needsLinux('further loopback addresses') }, async t => {
  const allow: ConnectProxy['route'] = ({ authority }) => ({ host: '127.0.0.1', port: Number(authority.split(':')[1]) })
  const egress = await startConnectProxy(() => 'HTTP/1.1 407 No\r\n\r\n')
  t.teardown(() => stopHosts().then(() => egress.close()))
  const [vendor, acme, [Port]] = [await startCluster(t, 'vendor'), hostNamed('acme'), await freePorts(1)]
  acme.env['ISTHMUS_HTTPS_PROXY'] = `http://bob:planted@127.0.0.1:${egress.port}`
  await acme.up()
  const TaggedAddresses = { wan: { Address: 'vendor.invalid', Port } }
  await vendor.api('PUT', 'agent/service/register', { Kind: 'mesh-gateway', Name: 'gateway', Address: '127.0.0.1', Port, TaggedAddresses })
  await vendor.register('api', vendor.http)
  for (const id of ['gateway', 'api-sidecar-proxy']) await vendor.proxy(id)
  const request = { PeerName: 'acme', ServerExternalAddresses: [`vendor.invalid:${vendor.agent.grpcTlsPort}`] }
  const invitation = encodeInvitation((await vendor.api('POST', 'peering/token', request)).PeeringToken, '2999-01-01T00:00:00Z')
  await vendor.run('share api --with acme')

  t.match(await acme.run('accept -', invitation), { code: 1, stderr: /^Cannot reach vendor at \S+ the egress proxy \S+ responded 407/ })
  egress.route = allow
  await until('the invitation is accepted', () => acme.must('accept -', invitation))
  await until('the probe takes the proxy', async () =>
    (await acme.must('check')).includes('api@vendor is reachable through vendor.invalid'),
  )
  egress.route = () => 'HTTP/1.1 403 No\r\n\r\n'
  for (const command of ['check', 'why host http://api.virtual.vendor.consul --live', 'debug vendor --output -']) {
    const { stdout } = await acme.run(command)
    t.match(stdout, /cannot be reached: the egress proxy \S+ responded 403/, command)
    t.notMatch(stdout, 'planted', 'without the password')
  }
})

await t.test("an error has a code beside Consul's body", async t => {
  const { http } = await startCluster(t, 'codes')
  const response = await fetch(`http://127.0.0.1:${http}/v1/peering/establish`, {
    method: 'POST',
    body: '{"PeerName":"a","PeeringToken":"?"}',
  })
  t.equal(response.headers.get('x-isthmus-error'), 'malformed-token')
  t.equal(await response.text(), 'failed to decode token: illegal base64 data at input byte 0')
})
