// Guest resources: what they define, who may create them, and what they leave alone.
import t from 'tap'
import { issue } from '../support/partner-pki.ts'
import { eventually } from '../support/until.ts'
import { customPath } from './scene.ts'
import { startSharingScene } from './sharing-scene.ts'

const { api, parts, apply, cli, review, exports } = await startSharingScene(t)
const pinned = (pem = issue('billing').cert) => ({ callers: [{ name: 'billing', certificates: [pem] }] })
const pinOf = (name: string) => parts.tables.peering(name).value?.guest?.callers[0]?.certificates[0]
const spec = pinned()

await t.test('resources define a guest, its domain, the certificate of the gateways and a share', async t => {
  t.match(await apply('isthmus', 'guests/acme', spec), /^True guests have no domain/)
  t.equal(
    await apply('isthmus', 'filesystemcertificates/guests', { certificate: '/guests/tls.crt', privateKey: '/guests/tls.key' }),
    'True',
  )
  t.equal(await apply('isthmus', 'meshes/mesh', { guests: { domain: 'partners.example.com', certificate: 'guests' } }), 'True')
  await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  t.match(await apply('shop', 'shares/api', { with: ['billing@acme'] }), /^False .*may not share with acme/)
  await apply('isthmus', 'peerpolicies/acme', { shareFrom: ['shop'] })
  await eventually(() => exports().includes('api to acme'))
  t.match(await cli('guest read acme'), 'https://api--acme.partners.example.com')
  t.match(await cli('guest update acme --remove-caller billing'), /^1 .*Kubernetes manages the guest acme/)
})

await t.test("a resource takes over neither a peer, nor a command's guest, nor the operator's", async t => {
  t.match(await apply('shop', 'guests/acme', pinned()), /^False a guest affects the whole mesh/)
  t.equal(pinOf('acme'), spec.callers[0]!.certificates[0], "the operator's pin stays")
  t.match(await apply('isthmus', 'guests/west', spec), /^False the peering west was not created by this resource/)
  await parts.peerings.putGuest('manual', { cas: [], callers: [] }, 0)
  t.match(await apply('isthmus', 'guests/manual', spec), /^False the peering manual was not created by this resource/)
})

await t.test('the webhook refuses an invalid spec', async t => {
  const refusal = async (name: string, given: object) => (await review('isthmus', 'Guest', name, given)).status?.message
  t.equal(await refusal('acme', spec), undefined)
  t.match(await refusal('a--b', spec), /not a name for a guest/)
  t.match(await refusal('acme', pinned(issue('billing').key)), /contains a private key/)
  t.match(await refusal('acme', { callers: [{ name: 'billing', certificate: 'misspelled' }] }), /spec.callers.0.*certificate/)
})

await t.test('a changed resource replaces the pins, and a deleted one deletes only its own guest', async t => {
  const { cert } = issue('renewed')
  t.equal(await apply('isthmus', 'guests/acme', pinned(cert)), 'True')
  t.equal(pinOf('acme'), cert)
  for (const name of ['manual', 'west', 'acme']) api.delete(customPath('isthmus', `guests/${name}`))
  await eventually(() => parts.tables.peering('acme').value === undefined)
  t.same(
    parts.tables
      .peerings()
      .value.map(each => each.name)
      .sort(),
    ['manual', 'west'],
  )
})
