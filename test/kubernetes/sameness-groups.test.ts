// SamenessGroup resources, and the resources that name a group. A group grants a namespace nothing that it could not get for each member.
import t, { type Test } from 'tap'
import { isUsedElsewhere } from '../../src/kubernetes/name-uses.ts'
import { matchingSource } from '../../src/agent/operations/observed/missing-sources.ts'
import { eventually } from '../support/until.ts'
import { startSharingScene } from './sharing-scene.ts'

const group = (...peers: string[]) => ({ members: peers.map(peer => ({ peer })) })
const exported = (...names: string[]) => ({ services: names.map(name => ({ name, consumers: [{ samenessGroup: 'g' }] })) })
const intentions = (...sources: object[]) => ({ destination: { name: 'api' }, sources })
const webOfGroup = { name: 'web', samenessGroup: 'g', action: 'allow' }

async function groupScene(t: Test) {
  const scene = await startSharingScene(t)
  await scene.parts.peerings.generateToken({ peerName: 'north' })
  await scene.apply('isthmus', 'samenessgroups/g', group('west', 'north'))
  return scene
}

t.test('resources converge in whichever order they are applied and deleted', async t => {
  const { parts, apply, remove, status, exports, callers } = await startSharingScene(t)
  const resolver = { failover: { '*': { samenessGroup: 'g' } } }
  t.match(await apply('shop', 'serviceresolvers/api', resolver), /^False there is no sameness-group "g"/)
  await apply('shop', 'serviceintentions/api', intentions(webOfGroup))
  await apply('isthmus', 'exportedservices/default', exported('api'))
  t.match(await apply('shop', 'samenessgroups/g', group('west')), /^False .*create it in the namespace isthmus/, 'a team defines no group')
  t.match(await apply('isthmus', 'samenessgroups/g', group('west', 'north')), /^True there is no peering north yet/)
  t.equal(await status('shop', 'serviceresolvers/api'), 'True', 'the waiting resources are applied')
  t.same(
    [exports(), callers()],
    [
      ['api to north', 'api to west'],
      ['web@north all', 'web@west all'],
    ],
    'each member has the share',
  )

  await remove('isthmus', 'samenessgroups/g')
  t.match(await status('shop', 'serviceintentions/api'), /^True .*SamenessGroup g was deleted, but stays in effect/)
  await remove('isthmus', 'exportedservices/default')
  await remove('shop', 'serviceintentions/api')
  await remove('shop', 'serviceresolvers/api')
  await eventually(() => parts.tables.configEntries('sameness-group').value.length === 0)
})

t.test('a team needs the right to share with every member', async t => {
  const { apply, status, callers } = await groupScene(t)
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop'] })
  t.match(await apply('shop', 'serviceintentions/api', intentions(webOfGroup)), /^False .*shop may not share with north/)
  t.same(callers(), [], 'no member gets access')
  await apply('isthmus', 'peerpolicies/north', { shareFrom: ['shop'] })
  t.equal(await status('shop', 'serviceintentions/api'), 'True', 'a policy for each member permits the source')
  await apply('isthmus', 'samenessgroups/g', group('west', 'north', 'south'))
  t.match(await status('shop', 'serviceintentions/api'), /^False .*may not share with south/, 'a new member is checked too')
  await apply('isthmus', 'exportedservices/default', exported('api'))
  t.equal(await status('shop', 'serviceintentions/api'), 'True', "the operator's export to the group leaves the callers to the team")
})

t.test("a new member never has a team's source that is not permitted for it", async t => {
  const { parts, apply, status, callers } = await groupScene(t)
  for (const peer of ['west', 'north']) await apply('isthmus', `peerpolicies/${peer}`, { shareFrom: ['shop'] })
  t.equal(await apply('shop', 'serviceintentions/api', intentions(webOfGroup)), 'True')
  const seen = new Set<string>()
  const watch = parts.tables.subscribe(
    () => parts.tables.configEntries().topics,
    () => callers().forEach((each: string) => seen.add(each)),
  )
  t.teardown(() => watch.close())
  await apply('isthmus', 'samenessgroups/g', group('west', 'north', 'south'))
  t.match(await status('shop', 'serviceintentions/api'), /^False .*may not share with south/)
  t.notOk(seen.has('web@south all'), 'no stored state has allowed it')
})

t.test('a refused source opens nothing that it had restricted', async t => {
  const { apply, status, cli, callers } = await groupScene(t)
  await apply('isthmus', 'samenessgroups/g', group('west'))
  await apply('isthmus', 'exportedservices/default', { services: [{ name: 'api', consumers: [{ peer: 'west' }] }] })
  await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  const restricted = { name: 'web', samenessGroup: 'g', permissions: [{ action: 'allow', http: { pathPrefix: '/public' } }] }
  t.equal(await apply('shop', 'serviceintentions/api', intentions({ name: '*', peer: 'west', action: 'allow' }, restricted)), 'True')
  const before = callers()
  await apply('isthmus', 'samenessgroups/g', group('west', 'north'))
  t.match(await status('shop', 'serviceintentions/api'), /^False .*may not share with north/)
  const cases = [{ source: 'web@west', destination: 'api', path: '/admin', expect: 'deny' }]
  t.match(await cli('intention test -', { cases }), /^0 1 passed/, "the peer's wildcard does not admit the restricted caller")
  await apply('isthmus', 'samenessgroups/g', group('west'))
  await status('shop', 'serviceintentions/api')
  t.same(callers(), before, 'the source returns once it is permitted')
})

t.test('removing a member from the resource revokes the callers that the group had held back', async t => {
  const { apply, status, callers } = await groupScene(t)
  await apply('isthmus', 'exportedservices/default', exported('api'))
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop'] })
  await apply('shop', 'serviceintentions/api', intentions({ name: '*', peer: 'west', action: 'allow' }, { ...webOfGroup, action: 'deny' }))
  t.equal(await apply('isthmus', 'samenessgroups/g', group('north')), 'True')
  t.match(await status('shop', 'serviceintentions/api'), /^True api for web@west was revoked/)
  t.same(callers(), ['*@west all', 'web@north denied', 'web@west denied'], "the revocation outlasts the controller's next pass")
})

t.test('unshare closes one caller of one member, although a resource names the group', async t => {
  const { apply, status, cli, callers } = await groupScene(t)
  await apply('isthmus', 'exportedservices/default', exported('api'))
  await apply('shop', 'serviceintentions/api', intentions(webOfGroup))
  t.match(await cli('unshare api --with web@west'), /^0 /)
  t.match(await status('shop', 'serviceintentions/api'), /^True api for web@west was revoked/)
  t.same(callers(), ['web@north all', 'web@west denied'], 'the controller does not undo the revocation')
})

t.test('a member that a command adds is checked too', async t => {
  const { apply, cli, callers } = await startSharingScene(t)
  const write = (...peers: string[]) => cli('config write -', { Kind: 'sameness-group', Name: 'g', ...group(...peers) })
  await write('west')
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop'] })
  t.equal(await apply('shop', 'serviceintentions/api', intentions(webOfGroup)), 'True')
  t.match(await write('west', 'north'), /^0 /)
  await eventually(() => callers().length === 0)
})

t.test("an export that was written for a member's share does not permit the group's callers", async t => {
  const { apply, status, cli, callers } = await groupScene(t)
  await apply('isthmus', 'samenessgroups/g', group('west'))
  await cli('services export --name api --consumer-peers west')
  t.equal(await apply('shop', 'serviceintentions/api', intentions(webOfGroup)), 'True', 'a plain export permits the source')
  await cli('share api --with job@north')
  await apply('isthmus', 'samenessgroups/g', group('west', 'north'))
  t.match(await status('shop', 'serviceintentions/api'), /^False .*may not share with north/)
  t.notOk(callers().includes('web@north all'), 'the new member has only its own share')
})

t.test("a team cannot bypass the operator's restrictions by a group, nor those of a group", async t => {
  const { apply, cli } = await groupScene(t)
  await apply('isthmus', 'samenessgroups/g', { ...group('west', 'north'), includeLocal: true })
  await apply('isthmus', 'samenessgroups/other', group('west'))
  await apply('isthmus', 'exportedservices/default', exported('api'))
  const limits = { requestsPerSecond: 5 }
  const bypasses: [string, object, object][] = [
    ['a group', { name: '*', peer: 'west', action: 'allow', limits }, webOfGroup],
    ['a local wildcard', { name: '*', action: 'deny' }, webOfGroup],
    ['a named member', { ...webOfGroup, action: 'deny' }, { name: 'web', peer: 'west', action: 'allow' }],
    ['a local caller', { ...webOfGroup, action: 'deny' }, { name: 'web', action: 'allow' }],
    ['another group', { ...webOfGroup, limits }, { ...webOfGroup, samenessGroup: 'other' }],
    ['a specific caller of the same group', { ...webOfGroup, name: '*', action: 'deny' }, webOfGroup],
  ]
  for (const [what, ofOperator, ofTeam] of bypasses) {
    await apply('shop', 'serviceintentions/api', intentions())
    t.match(await cli('config write -', { Kind: 'service-intentions', Name: 'api', Sources: [ofOperator] }), /^0 /)
    t.match(await apply('shop', 'serviceintentions/api', intentions(ofTeam)), /^False .*would bypass/, what)
    await cli('config delete --kind service-intentions --name api')
  }
  const own = intentions({ ...webOfGroup, name: '*', action: 'deny' }, { name: 'web', peer: 'west', action: 'allow' })
  await apply('shop', 'serviceintentions/api', own)
  t.equal(
    await apply('shop', 'serviceintentions/api', { ...own, sources: own.sources.toReversed() }),
    'True',
    'its own denial does not bind a team',
  )
})

t.test('a suspension cuts off one member, and no resource shares with it again', async t => {
  const { apply, status, cli, callers, exports } = await groupScene(t)
  await apply('isthmus', 'exportedservices/default', exported('api'))
  await apply('shop', 'serviceintentions/api', intentions(webOfGroup))
  t.match(await cli('unshare --peer west'), /^0 /)
  t.match(await apply('shop', 'serviceintentions/api', intentions(webOfGroup, { ...webOfGroup, name: 'job' })), /^True/)
  const allowed = (service?: string) => callers(service).filter(each => each.endsWith(' all'))
  t.same(allowed(), ['job@north all', 'web@north all'], 'the other member keeps its access, and later sources skip the suspended one')
  t.equal(await status('isthmus', 'exportedservices/default'), 'True', 'the export to the group stays')

  const suspended = /^False .*no Kubernetes resource shares a service with west/
  t.match(await apply('isthmus', 'serviceintentions/db', { destination: { name: 'db' }, sources: [webOfGroup] }), 'True')
  t.same(allowed('db'), ['web@north all'], 'the intention for another service skips the suspended member too')
  t.match(await apply('isthmus', 'exportedservices/default', exported('api', 'db')), suspended)
  t.same(exports(), ['api to north'], 'no other service is exported to the group, and api is withheld from west')
  t.match(await apply('isthmus', 'samenessgroups/other', group('west')), suspended, 'the peer joins no other group')

  await cli('share --resume west')
  t.equal(await status('isthmus', 'exportedservices/default'), 'True', 'the waiting resources apply after the suspension')
  t.same(allowed(), ['job@north all', 'web@north all'], 'the revocation outlasts the suspension')
})

t.test('offboard removes a peer once no SamenessGroup lists it', async t => {
  const { parts, apply, settled, cli, callers, exports } = await groupScene(t)
  await apply('isthmus', 'exportedservices/default', exported('api'))
  await apply('shop', 'serviceintentions/api', intentions(webOfGroup))
  t.match(await cli('peering offboard --name west'), /^1 .*kubectl edit samenessgroups g -n isthmus/)
  t.equal(parts.tables.peering('west').value?.state, 'PENDING', 'the refused command has removed nothing')
  await apply('isthmus', 'samenessgroups/g', group('north'))
  t.match(await cli('peering offboard --name west'), /^0 /)
  await settled()
  t.same([exports(), callers()], [['api to north'], ['web@north all']], 'only the other member has the share')
})

t.test("a group's source is not taken for a local caller", async t => {
  const { parts, apply, cli } = await groupScene(t)
  t.equal(
    matchingSource(parts.tables, 'web', 'api', [{ ...webOfGroup, action: 'allow' }]),
    undefined,
    'the local web still gets a suggestion',
  )
  await cli('config write -', { Kind: 'service-intentions', Name: 'api', Sources: [{ ...webOfGroup, action: 'deny' }] })
  t.equal(
    await apply('shop', 'serviceintentions/api', intentions({ name: 'web', action: 'allow' })),
    'True',
    'the local web is not in conflict',
  )
  t.match(await apply('isthmus', 'serviceresolvers/alias', { redirect: { samenessGroup: 'g' } }), /^True/)
  t.ok(isUsedElsewhere(parts.tables, 'alias', 'shop'), 'no team can claim a name that is redirected to a group')
})
