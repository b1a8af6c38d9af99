// Changes of the CA's root in a secure cluster with a peer, a host and an enrolled proxy: who follows, who returns later, and who is named.
import { readFileSync } from 'node:fs'
import t from 'tap'
import { IdentityFile } from '../../../src/agent/client/link/identity.ts'
import { newerRoots } from '../../../src/agent/client/link/joining.ts'
import { advised } from '../../support/scenes/advised.ts'
import { startCaMesh } from '../../support/scenes/ca-mesh.ts'
import { onlyDeep } from '../../support/deep.ts'

t.setTimeout(900_000)

const mesh = await startCaMesh(t, () => 'reconnect_timeout = "5s"')
const { isthmus, east, running, eventually } = mesh
const members = () => mesh.outputOf('members')

t.test('more rotations than there are cross-certificates lose no call and no host', async t => {
  const traffic = mesh.load()
  for (let i = 1; i <= 5; i += 1) {
    const { code, output } = await isthmus('connect ca rotate')
    t.equal(code, 0, `rotation ${i}`)
    t.notMatch(output, /is not connected/, 'nobody is absent')
  }
  await traffic.reached(traffic.done + 50)
  await traffic.end()
  t.same(traffic.failures, [], 'no call has failed')
  await mesh.restart('host', 'api')
  await mesh.works()
})

t.test('a rotation names who is absent, and they return by themselves', async t => {
  await Promise.all([east.agent.stop(), running.host.stop('SIGKILL'), running.api.stop()])
  await eventually('the host is removed for its absence', async () => !/^host /m.test(await members()))
  t.match((await isthmus('connect ca rotate --dry-run')).output, /Would miss the change: the peer east\n.*the host host\nDry run/)
  const { code, output } = await isthmus('connect ca rotate')
  t.equal(code, 0)
  t.match(output, /the peer east is not connected, and lacks the new roots\. It is locked out unless it reconnects before 20/)
  t.match(output, /the host host is not connected/)
  await east.restartAgent()
  mesh.launch('host')
  mesh.launch('api')
  await mesh.works()
})

t.test('dropping all roots heals everyone who is connected, and nobody trusts the old ones', async t => {
  const before = (await mesh.roots()).Roots
  t.match(await isthmus('connect ca drop-roots'), { code: 1, output: /give --all .* or --former/ })
  const { output } = await isthmus('connect ca drop-roots --all')
  for (const { ID } of before) t.match(output, `Dropped the root ${ID}`)
  t.notMatch(output, /is not connected/, 'nobody is absent')
  await mesh.works()
  const { Roots } = await mesh.roots()
  t.match(Roots, [{ Active: true, IntermediateCerts: null }], 'the root has no cross-certificate')
  t.equal(Roots.length, 1)
  const atPeer = async () => ((await east.api('GET', '/v1/peering/west')).json as { PeerCAPems: string[] }).PeerCAPems
  await eventually('the peer dials with the new root alone', async () => String(await atPeer()) === Roots[0]!.RootCert)
  t.equal(readFileSync(mesh.file('data/ca.pem'), 'utf8').trim(), Roots[0]!.RootCert.trim(), 'ca.pem has only that one')
  await eventually('the host has a certificate of it', async () =>
    readFileSync(mesh.file('host-data/client/identity.json'), 'utf8').includes(Roots[0]!.RootCert.split('\n')[1]!),
  )
  await mesh.restart('server', 'host', 'api')
  await mesh.works()
})

t.test('a host that has missed a drop returns with the advised token, and its old token cannot bring a dropped root back', async t => {
  await running.host.stop('SIGKILL')
  t.match((await isthmus('connect ca drop-roots --all')).output, /the host host .* still trusts the dropped one.* needs a new join token/)
  const old = readFileSync(mesh.file('join'), 'utf8')
  mesh.file('join', /^eyJ.*/m.exec((await isthmus('join-token create')).output)![0])
  mesh.launch('host')
  await mesh.works()
  mesh.file('join', old)
  t.same(newerRoots({ token: old }, new IdentityFile(mesh.file('host-data/client')).read()!), [])
})

t.test('a host that was forced to leave does not return with its key', async t => {
  await running.host.stop('SIGKILL')
  await eventually('the host is removed for its absence', async () => !/^host /m.test(await members()))
  t.equal((await isthmus('force-leave host')).code, 0, 'force-leave still knows it')
  mesh.launch('host')
  await eventually('it is refused', async () => /this cluster has no node/.test(running.host.log()))
  t.notMatch(await members(), /^host /m)
})

t.test('dropping a root fails and names the absent peer that still trusts it', async t => {
  await east.agent.stop()
  const dropped = await isthmus('connect ca drop-roots --all')
  t.match(dropped, {
    code: 1,
    output:
      /the peer east .* still trusts the dropped one\. It is locked out, and needs a new token: isthmus peering generate-token --name east/,
  })
  await t.test('the peer returns with the advised peering token', { skip: onlyDeep }, async t => {
    await east.restartAgent()
    const PeeringToken = /^eyJ.*/m.exec((await isthmus(advised(dropped.output, /needs a new token/))).output)![0]
    await east.api('POST', '/v1/peering/establish', { PeerName: 'west', PeeringToken })
    await t.resolves(mesh.peerCalls())
  })
})
