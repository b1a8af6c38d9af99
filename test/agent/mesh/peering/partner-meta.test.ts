// What the operator records about a partner: the name that its cluster should have, and a note.
import t from 'tap'
import { file, startCluster } from '../../../support/scenes/advice-scene.ts'

const [vendor, globex] = [await startCluster(t, 'vendor'), await startCluster(t, 'globex')]

await t.test('a mixed-up invitation', async t => {
  const invitation = file(await vendor.run('invite acme'))
  t.notMatch(await vendor.run('status'), 'calls itself', 'an open invitation is no mix-up')
  t.match(
    await globex.run(`accept ${invitation}`),
    /^Connected to vendor\. Warning: the invitation is for acme, but this cluster is globex/,
  )
  t.match(await vendor.run('status acme'), /Warning: .* invitation of acme calls itself globex\./)
  await vendor.run('invite globex')
  const report = await vendor.run('check')
  t.match(report, /failed .* calls itself globex, which is another partner/)
  t.match(await vendor.run(/isthmus (peering update.*?);/.exec(report.replaceAll(/ --http-addr [^\s;]+/g, ''))![1]!), 'Updated acme')
  t.notMatch(await vendor.run('status'), 'calls itself', 'the advised command confirms the name')
  await vendor.run('invite acme --renew')
  t.notMatch(await vendor.run('status'), 'calls itself', 'also for a renewal')
})

await t.test('a note', async t => {
  await vendor.api('PUT', 'isthmus/partners/acme', { Note: 'Call \u001B[2Jsupport' })
  t.match(await vendor.run('status --table'), /^acme +connected +0 +0 .* Call \S+2Jsupport\nglobex +invited .* -$/m)
  t.notMatch(await vendor.run('status acme'), '\u001B', 'it stays text')
  t.notMatch(JSON.stringify(await globex.api('GET', 'peerings')), 'support', 'the partner does not get it')
  await vendor.run('peering update --name acme --note=')
  t.notMatch(await vendor.run('status acme'), 'Note:')
  t.match(await vendor.run('peering update --name none --note x'), 'there is no partner "none"')
  t.match(await vendor.run('audit'), 'peering update')
})
