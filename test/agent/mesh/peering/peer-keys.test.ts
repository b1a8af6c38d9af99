// Which keys a cluster refuses after a peer's host was copied. test/e2e/security/copied-host.test.ts has the whole story.
import t from 'tap'
import { file, startCluster } from '../../../support/scenes/advice-scene.ts'
import { until } from '../../../support/until.ts'

t.test('former keys', async t => {
  const [vendor, acme] = [await startCluster(t, 'vendor'), await startCluster(t, 'acme')]
  const connect = async (invite: string, flags = '--renew') => acme.run(`accept ${file(await vendor.run(`invite ${invite}`))} ${flags}`)
  const offboard = async (name: string) => {
    await vendor.run(`peering offboard --name ${name}`)
    await until('the peering is gone', async () => (await vendor.api('GET', 'peerings')).length === 0)
  }

  t.match(await vendor.run('invite acme --new-keys'), 'no keys of acme are on record', 'a mistyped name is no success')
  t.match(await connect('acme'), /^Connected/)
  await offboard('acme')
  t.match(await connect('acme --renew'), /^Connected/, 'without a report or a request, the same keys are accepted')
  await offboard('acme')
  t.match(await connect('acme --new-keys'), 'refuses the keys of this host', 'on request they are refused, also after offboarding')
  await offboard('acme')
  t.match(await connect('other', '--renew --invited-as other'), 'refuses the keys of this host', 'and under another name')
  await acme.run('connect ca rotate')
  t.match(await vendor.run('check'), /failed +other has connected with its former keys/, 'a rotation keeps the former root')
  t.match(await vendor.run('peering forget-copy --name acme'), 'no copy of "acme" is reported')
  await vendor.run('peering forget-copy --name acme --refused-keys')
  await until('the operator has accepted the keys again', async () => (await vendor.api('GET', 'isthmus/status')).Partners[0].IsTrusted)
  t.match(await vendor.run('audit'), 'peer-keys', 'the audit log has these decisions')
})
