// What an operator is told about guests, with real processes. The advised commands are run.
import { writeFileSync } from 'node:fs'
import t from 'tap'
import { fakeClockLibrary, withFakeClock } from '../../support/fake-clock-library.ts'
import { freePorts } from '../../support/free-ports.ts'
import { domain, startGuestScene } from '../../support/scenes/guest-scene.ts'
import { dayMs, issue } from '../../support/partner-pki.ts'
import { cliPath, start, until } from '../../support/processes.ts'

const scene = await startGuestScene()
t.teardown(() => scene.stop())
const { west, cli, must, call, file } = scene
const billing = issue('billing', { notAfterMs: Date.now() + 10.5 * dayMs })
await must(`guest create acme --domain ${domain} --caller billing=@${file(billing.cert)}`)
await must('share api --with billing@acme')

interface Problem {
  Severity: string
  Text: string
  Advice: string
}

const find = async (text: RegExp) =>
  ((await west.api('GET', '/v1/isthmus/traffic')).json as { Problems: Problem[] }).Problems.find(each => text.test(each.Text))

async function problem(text: RegExp): Promise<Problem> {
  let found: Problem | undefined
  await until(`a problem matches ${text}`, async () => (found = await find(text)) !== undefined)
  return found!
}

const follow = ({ Advice }: Problem, path = '') => must(Advice.split(': isthmus ').at(-1)!.replace('FILE', path))

await t.test('an expiring pin is named until it is replaced and removed', async t => {
  const expiring = await problem(/certificate of billing of the guest acme .* expires in 10d/)
  t.equal(expiring.Severity, 'warning')
  const metrics = (await west.api('GET', '/v1/agent/metrics?format=prometheus')).text
  t.match(metrics, /isthmus_guest_certificate_expiry_seconds\{[^}]*guest="acme"[^}]*\} 90\d{4}\n/, 'the gauge has its expiry')
  await follow(expiring, file(issue('billing').cert))
  await until('the advice is to remove it', async () => (await problem(/expires in 10d/)).Advice.includes('--remove'))
  await follow(await problem(/expires in 10d/))
  await until('the problem is gone', async () => !(await find(/expires in 10d/)))
})

await t.test('refusals are counted, and are not even a warning of check', async t => {
  for (const label of ['api--acme', 'api--acme', 'api--nobody']) await call(label, billing)
  await problem(/the guest acme were refused 2 times, last .* ago: the client certificate is not registered/)
  await problem(/unknown guests were refused once/)
  const { stdout, code } = await cli('check')
  t.equal(code, 0, 'check passes')
  t.match(stdout, /ok +Clients of the guest acme were refused/, 'it prints the refusal')
  t.notMatch(stdout, /(?:warning|failed).*(?:acme|gateway)|peer acme/i, 'it has no complaint, and does not call the guest a peer')
  t.match((await must('peering list')).stdout, /acme +ACTIVE \(guest\)/)
  t.notMatch((await must('peering read --name acme')).stdout, /Heartbeat|Imported/)
})

await t.test('shares that a guest cannot use are named', async t => {
  await must('share api --with orders@acme')
  const Services = ['api', 'db'].map(Name => ({ Name, Consumers: [{ Peer: 'acme' }] }))
  await west.api('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
  const found = [await problem(/acme cannot call db: it is a tcp service/), await problem(/the guest acme has no caller orders/)]
  t.equal((await cli('check')).stdout.match(/has no caller orders/g)?.length, 1, 'check reports the cause once')
  for (const each of found) await follow(each)
  await until('both are gone', async () => !(await find(/cannot call|has no caller/)))
})

await t.test('a change of the root names the guests and the date', async t => {
  const printed = async (words: string) => Object.values(await cli(words)).join('\n')
  t.match(await printed('connect ca rotate --dry-run'), 'Would miss the change: the guest acme')
  t.match(
    await printed('connect ca rotate'),
    /the guest acme may trust only a former root.*?working on [\d-]{10}.*guest instructions acme/s,
  )
  t.match(await printed('connect ca drop-roots --former'), /the guest acme may trust only a dropped root.*stop working now/s)
})

await t.test("the gateway's certificate file is reported", async t => {
  const other = issue('gateway', { names: ['*.other.example'] })
  const expiring = issue('gateway', { names: [`*.${domain}`], notAfterMs: Date.now() + 5.5 * dayMs })
  const [certFile, keyFile] = [file(''), file(other.key)]
  await west.api('PUT', '/v1/config', { Kind: 'file-system-certificate', Name: 'guests', Certificate: certFile, PrivateKey: keyFile })
  await west.api('PUT', '/v1/config', { Kind: 'mesh', Guests: { Domain: domain, Certificate: 'guests' } })
  t.equal((await problem(/presents to the guest acme cannot be loaded: /)).Severity, 'warning', 'the previous certificate is still usable')
  writeFileSync(certFile, other.cert)
  t.equal((await problem(/does not cover \*\.partners/)).Severity, 'warning')
  writeFileSync(certFile, expiring.cert)
  writeFileSync(keyFile, expiring.key)
  t.equal((await problem(/presents to the guest acme expires in 5d/)).Severity, 'warning')
})

await t.test('why fails while a gateway has no usable certificate for guests', async t => {
  const pinned = issue('billing')
  await must(`guest update acme --caller billing=@${file(pinned.cert)}`)
  const { cert, key } = issue('gateway', { names: [`*.${domain}`] })
  const path = file(cert + key)
  await must(`guest configure --cert-file ${path} --key-file ${path}`)
  writeFileSync(path, '')
  const why = async () => (await must('why billing@acme api')).stdout
  t.match(await why(), /^allow: /m, 'it passes while the gateway keeps the previous certificate')
  const { port } = await scene.addGateway(t, 'new')
  await t.rejects(call('api--acme', pinned, { port, ca: cert }), 'a gateway that starts now has none')
  await problem(/cannot be loaded: /)
  t.match(await why(), /^unreachable: The certificate that the mesh gateway on west-1 .* cannot be loaded/m, 'why names the cause')
  t.equal((await cli('check')).stdout.match(/cannot be loaded: /g)?.length, 1, 'check reports it once')
  writeFileSync(path, cert + key)
  await until('why passes again', async () => /^allow: /m.test(await why()))
  t.equal((await call('api--acme', pinned, { port, ca: cert })).status, 200, 'and so does the call')
})

await t.test('guest configure fails if a gateway has not confirmed the files', async t => {
  const { cert, key } = issue('gateway', { names: [`*.${domain}`] })
  const path = file(cert + key)
  const { relay } = await scene.addGateway(t, 'cut-off')
  relay.silence()
  relay.cut()
  const { code, stderr } = await cli(`guest configure --cert-file ${path} --key-file ${path}`)
  t.equal(code, 1, 'the command fails')
  t.match(stderr, /^Confirmed by 1 proxy\.\nNot confirmed: the gateway cut-off on west-1 /, 'it names the gateway')
  const mistyped = await cli(`guest configure --cert-file ${path}x --key-file ${path}`)
  t.match(mistyped.stderr, /Not confirmed: the gateway cut-off .*cannot be loaded/s, 'it also does if another gateway cannot use the files')
})

await t.test(
  "check names a gateway with a wrong clock on a server's node",
  { skip: !fakeClockLibrary && 'libfaketime is not installed' },
  async t => {
    const [port] = (await freePorts(1)) as [number]
    const flags = ['--address', `127.0.0.1:${port}`, '--http-addr', `127.0.0.1:${west.ports.http}`, '--drain-time', '0']
    const gateway = start(process.execPath, [cliPath, 'gateway', '--name', 'behind', ...flags], withFakeClock({ FAKETIME: '-150m' }))
    t.teardown(() => gateway.stop())
    await problem(/The clock of/)
    const stdout = /failed +The clock of the gateway behind on west-1 is 2h behind that of the leading server/
    t.match(await cli('check'), { code: 1, stdout }, 'check fails')
  },
)

await t.test('a missing domain is critical', async t => {
  await must('config delete --kind mesh --name mesh')
  t.equal((await problem(/Calls of the guest acme fail: guests have no domain/)).Severity, 'critical')
})
