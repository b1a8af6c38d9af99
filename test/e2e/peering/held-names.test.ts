// Calls of a cluster or guest that gets the name of a former partner, and what the commands say about it.
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { issue } from '../../support/partner-pki.ts'
import { call, until } from '../../support/processes.ts'
import { checked, file, follow, startAdviceScene, startCluster } from '../../support/scenes/advice-scene.ts'

const { west, appPort, guestCall } = await startAdviceScene(t, (_request, response) => response.end())
const succeeds = (made: Promise<{ status: number | undefined }>) =>
  made.then(
    ({ status }) => status === 200,
    () => false,
  )
const remove = async (name: string) => {
  await west.run(`peering delete --name ${name}`)
  await until(`${name} is deleted`, async () => !(await west.run('peering list')).includes(name))
}

await t.test("another cluster calls a deleted peer's shares only after the advised command", async t => {
  const [north, [port]] = [await startCluster(t, 'north'), await freePorts(1)]
  await north.register('web', appPort, [{ DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: port }])
  await north.proxy('web-sidecar-proxy')
  await remove('east')
  await north.api('POST', 'peering/establish', { PeerName: 'west', ...(await west.api('POST', 'peering/token', { PeerName: 'east' })) })
  const report = await checked(west, /failed .*east is held/, true)
  await checked(north, /west holds the peering/, true)
  t.match(await west.run('status east'), /east: held.*peering update --name east --inherit/s, 'status names the command')
  t.match(await west.run('why web@east api'), /east is held.*peering update --name east --inherit/s, 'so does why')
  t.notOk(await succeeds(call(port!, '/')), 'the call fails')
  await follow(report, /east is held/)
  await t.resolves(until('the call succeeds', () => succeeds(call(port!, '/'))))
})

await t.test("a new guest calls a deleted guest's shares only after the advised command", async t => {
  const other = issue('billing')
  const create = () => west.run(`guest create acme --caller billing=@${file(other.cert)}`)
  await remove('acme')
  const created = await create()
  t.match(await west.run('why billing@acme api'), /acme is held.*--inherit/s, 'why names the command')
  t.match(await west.run('guest convert acme'), 'acme is held', 'a conversion does not end the hold')
  t.notOk(await succeeds(guestCall('api', '/', other)), 'the call fails')
  await follow(created, /acme is held/)
  await t.resolves(until('the call succeeds', () => succeeds(guestCall('api', '/', other))))

  await west.run('peering offboard --name acme')
  await west.run('share api --with billing@acme')
  t.notMatch(await create(), 'held', 'offboarding frees the name')
})
