// What the operator records about a partner: the name that its cluster should have, and a note.
import t from 'tap'
import { until } from '../../../support/processes.ts'
import { checked, file, follow, startCluster } from '../../../support/scenes/advice-scene.ts'

const [vendor, globex] = [await startCluster(t, 'vendor'), await startCluster(t, 'globex')]

await t.test('a mixed-up invitation', async t => {
  const invitation = file(await vendor.run('invite acme'))
  await vendor.run('invite globex')
  await vendor.register('orders', 8080)
  await vendor.run('share orders --with acme')
  const imported = async () => Object.keys(await globex.api('GET', 'catalog/services?peer=vendor'))
  t.notMatch(await vendor.run('status'), 'calls itself', 'an open invitation is no mix-up')
  for (const command of [
    `accept ${invitation}`,
    `accept ${invitation} --invited-as other`,
    `peering establish --name vendor --peering-token @${invitation}`,
  ])
    t.match(await globex.run(command), /invitation is for acme, but this cluster is globex.*--invited-as acme/, `${command} is refused`)
  t.same(await globex.api('GET', 'peerings'), [], 'no peering is left')

  await globex.run(`peering establish --name vendor --peering-token @${invitation} --invited-as acme`)
  const report = await checked(vendor, /failed .*acme is held.* calls itself globex, which is another partner/, true)
  t.match(await vendor.run('peering update --name acme --inherit'), '--calls-itself=globex', 'only the name confirms it')
  await vendor.run('peering update --name acme --calls-itself initech')
  await vendor.run('peering delete --name globex')
  t.match(await vendor.run('status acme'), /acme: held/, 'neither another name nor the end of the other partner ends the hold')
  t.same(await imported(), [], 'the cluster learns of no service')
  await follow(report, /acme is held/)
  await until('the advised command opens the share', async () => (await imported()).includes('orders'))
  t.notMatch(await vendor.run('status'), 'calls itself', 'the name is confirmed')
})

await t.test('an established peering is not held later', async t => {
  await vendor.run('invite globex')
  await vendor.run('peering update --name acme --calls-itself acme')
  t.match(await vendor.run('status acme'), /acme: connected.*calls itself globex, which is another partner/s, 'it is only reported')
  const renewal = file(await vendor.run('invite acme --renew'))
  t.match(await globex.run(`accept ${renewal} --renew`), /^Connected/, 'its renewal needs no confirmation on either side')
})

await t.test('a cluster with an unexpected name gets a warning instead of a hold, if no other partner has that name', async t => {
  const other = await startCluster(t, 'dc1')
  t.match(await other.run(`accept ${file(await vendor.run('invite initech'))} --invited-as initech`), /^Connected/)
  t.match(await vendor.run('status initech'), /Warning: .* invitation of initech calls itself dc1\./)

  await vendor.run('share orders --with initech')
  const learns = async () => 'orders' in (await other.api('GET', 'catalog/services?peer=vendor'))
  await until('the wrong cluster has the share', learns)
  const [, deletion, renewal] = /isthmus (peering delete \S+ \S+).* isthmus (invite \S+ --renew)/.exec(await vendor.run('status initech'))!
  await vendor.run(deletion!)
  await t.resolves(
    until('it has lost the share', async () => !(await learns())),
    'the advised deletion ends its access',
  )
  const right = await startCluster(t, 'initech')
  t.match(await right.run(`accept ${file(await vendor.run(renewal!))}`), /^Connected/, 'the advised invitation connects the right one')
})

await t.test('a note', async t => {
  await vendor.api('PUT', 'isthmus/partners/acme', { Note: 'Call \u001B[2Jsupport' })
  t.match(await vendor.run('status --table'), /^acme +connected +1 +0 .* Call \S+2Jsupport\nglobex +invited .* -$/m)
  t.notMatch(await vendor.run('status acme'), '\u001B', 'it stays text')
  t.notMatch(JSON.stringify(await globex.api('GET', 'peerings')), 'support', 'the partner does not get it')
  await vendor.run('peering update --name acme --note=')
  t.notMatch(await vendor.run('status acme'), 'Note:')
  t.match(await vendor.run('peering update --name none --note x'), 'there is no partner "none"')
  t.match(await vendor.run('audit'), 'peering update')
})
