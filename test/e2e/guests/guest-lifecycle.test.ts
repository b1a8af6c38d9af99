// The later life of a guest, with real processes: restarts, a restore, a root rotation, and its conversion into a peer.
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { domain, startGuestScene } from '../../support/scenes/guest-scene.ts'
import { issue } from '../../support/partner-pki.ts'
import { call as callPort, ClusterProcess, until } from '../../support/processes.ts'
import { within } from '../../support/until.ts'

const scene = await startGuestScene(['--workers', '2'])
t.teardown(() => scene.stop())
const { west, cli, must, call, file } = scene
const [billing, lost] = [issue('billing'), issue('lost')]
const status = async (as = billing) => (await call('api--acme', as)).status
await must(`guest create acme --domain ${domain} --caller billing=@${file(billing.cert)} --caller billing=@${file(lost.cert)}`)
await must('share api --with billing@acme')

await t.test('a guest needs no stream, so nothing reports it as a silent peer', async t => {
  t.equal(await status(), 200, 'it calls through a gateway with workers')
  t.match((await west.api('GET', '/v1/peering/acme')).json, { State: 'ACTIVE', IsGuest: true }, 'its peering is ACTIVE')
  t.notMatch((await west.api('GET', '/v1/agent/metrics?format=prometheus')).text, /peer(?:_name)?="acme"/, 'it has no stream metrics')
  t.notMatch((await cli('check')).stdout, /(?:warning|failed).*acme/i, 'check has no complaint about it')
})

await t.test('a restore leaves the certificates of guests as they are', async t => {
  const [backup, audit] = [file(''), issue('audit')]
  await must(`snapshot save ${backup}`)
  await must(`guest update acme --remove ${lost.fingerprint}`)
  await must(`guest update acme --caller audit=@${file(audit.cert)}`)
  await must(`guest create later --caller job=@${file(issue('job').cert)}`)
  await must('share api --with audit@acme --path /v1')
  await must('guest configure --domain later.example')
  const { stdout } = await must(`snapshot restore --with-deleted ${backup}`)
  t.match(stdout, 'Now refused: audit@acme has lost its share of api (/v1, /v1/*)', 'it names the newer share')
  t.notMatch(stdout, 'billing@acme has lost', 'but not the share in the backup')
  t.match(stdout, "To set them again: isthmus guest configure --domain later.example --cert-file ''", 'the newer domain')
  t.match(stdout, `Stays closed: the guest acme with a certificate of billing (${lost.fingerprint})`, 'it names the removed pin')
  t.match(stdout, 'not in the backup, so their calls now fail: later', 'and the newer guest, which the flag deletes')
  await until('the other pin works', async () => (await status()) === 200)
  t.not(await status(lost), 200, 'the removed pin does not')
  await must(`guest update acme --remove ${audit.fingerprint}`)
  t.match((await west.api('GET', '/v1/peering/acme')).json, { State: 'ACTIVE' }, 'it needs no new token')
})

await t.test('calls go on during a rotation of the root, and after a restart of the agent', async t => {
  const { stdout, stderr } = await must('connect ca rotate')
  t.equal(await status(), 200, 'a client that trusts the former root still connects')
  t.notMatch(stdout + stderr, /the peer acme/, 'the rotation does not wait for the guest')
  await west.killAgent()
  t.equal(await status(), 200, 'the guest calls while the agent is away')
  await west.restartAgent()
  t.equal(await status(), 200, 'the guest calls after the restart')
  t.match((await must('guest list')).stdout, /acme +billing +api/, 'and is listed')
})

await t.test('a guest becomes a peer by an explicit command', async t => {
  await must('share rpc --with *@acme')
  t.notMatch((await cli('check')).stdout, /isthmus-check|failed +rpc/, 'check accepts a share with every caller of a guest')
  const backup = file('')
  await must(`snapshot save ${backup}`)
  t.match((await cli('guest convert acme')).stderr, /rpc for \*@acme.*--accept-wildcards/, 'a wildcard needs confirmation')
  t.match((await must('guest convert acme --dry-run')).stdout, /api for billing@acme \(all\)/, 'a dry run lists the shares')
  const token = (await must('guest convert acme --accept-wildcards')).stdout.trim()
  const stream = await scene.hold('api--acme', billing)
  t.equal(await status(), 200, 'the pin works until the token is used')

  const acme = await ClusterProcess.startInsecure('acme')
  t.teardown(() => acme.stop())
  await acme.api('POST', '/v1/peering/establish', { PeerName: 'west', PeeringToken: token })
  t.equal(await within('the stream ends', stream.ended), 'cut', 'the peering ends the open streams of the pin')
  const refused = await call('api--acme', billing)
  t.equal(refused.status, 403, 'and refuses it')
  t.notMatch(refused.body, /peer/, 'the client does not learn the names of peers')
  const hint = /"serverName":"api--acme\.partners[^\n]*the host name is for acme, which is a peer and not a guest/
  await until("the gateway's log names the host and the peer", async () => hint.test(scene.gateway.log()))
  const [port] = (await freePorts(1)) as [number]
  await acme.proxy('billing', 'sidecar', '--as', 'billing', '--port', '9', '--upstream', `api@west:${port}`, '--drain-time', '0')
  await until('the peer calls under the inherited share', async () => (await callPort(port, '/')).status === 200)
  t.match((await must('guest list')).stdout, /No guests/, 'it is a guest no longer')
  t.match((await must('audit')).stdout, /guest convert: .* by peer acme/, 'the audit log says when the partner completed the conversion')
  await must(`snapshot restore --with-deleted ${backup}`)
  t.match((await must('guest list')).stdout, /No guests/, 'a restore does not undo the conversion')
})
