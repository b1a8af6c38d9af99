// Resources and commands that write the same entries, and the emergency unshare that overrides all resources.
import { generateKeyPairSync } from 'node:crypto'
import { join } from 'node:path'
import t from 'tap'
import { ExportedServices } from '../../src/mesh/config/config-entry.ts'
import { foreignRuleFor } from '../../src/kubernetes/name-uses.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { eventually } from '../support/until.ts'
import { startSharingScene } from './sharing-scene.ts'

const exported = (...names: string[]) => ({ services: names.map(name => ({ name, consumers: [{ peer: 'west' }] })) })
const intentions = (...sources: object[]) => ({ destination: { name: 'api' }, sources })

// consul-api-gateway#532: a ServiceIntentions resource fails for a service that has an intention from the API.
t.test('resources keep what commands wrote, and commands work beside resources', async t => {
  const { parts, apply, remove, settled, cli, exports, callers } = await startSharingScene(t)
  await cli('share api --with web@west')
  await cli('intention create job api')
  t.equal(await apply('isthmus', 'exportedservices/default', exported('db')), 'True')
  t.equal(await apply('shop', 'serviceintentions/api', intentions({ name: 'web', action: 'allow' })), 'True')
  t.same(exports(), ['api to west', 'db to west'], 'the exports of the command and the resource are merged')
  t.same(callers(), ['job all', 'web all', 'web@west all'], 'the intentions of the commands and the resource are merged')
  t.equal(foreignRuleFor(parts.tables, 'job', 'shop'), 'service-intentions/api', "a derived name does not inherit the command's intention")
  t.equal(foreignRuleFor(parts.tables, 'web', 'shop'), undefined)
  t.match(await cli('share api --with web@north'), /^0 /)
  t.match(await cli('unshare api --with web@west'), /^0 /)
  t.match(await cli('intention delete web api'), /^1 .*kubectl edit serviceintentions api -n shop/)
  await settled()
  t.same(exports(), ['api to north', 'db to west'], 'commands change only their own exports')
  t.same(callers(), ['job all', 'web all', 'web@north all'], 'commands change only their own intentions')
  await remove('isthmus', 'exportedservices/default')
  await remove('shop', 'serviceintentions/api')
  t.same([exports(), callers()], [['api to north'], ['job all', 'web@north all']], 'a deleted resource takes only its own part')
})

t.test('an export stays until its last writer no longer needs it', async t => {
  const { apply, remove, settled, cli, exports, callers } = await startSharingScene(t)
  await apply('isthmus', 'shares/one', { services: ['api'], with: ['web@west'] })
  await apply('isthmus', 'shares/two', { services: ['api'], with: ['web@west', 'app@west'] })
  await cli('share api --with job@west')
  await remove('isthmus', 'shares/two')
  t.same(callers(), ['job@west all', 'web@west all'], 'the other Share keeps its caller')
  await remove('isthmus', 'shares/one')
  t.same([exports(), callers()], [['api to west'], ['job@west all']], 'the command keeps the export')

  await apply('isthmus', 'shares/one', { services: ['api'], with: ['web@west'] })
  await cli('unshare api --with job@west')
  t.match(await cli('unshare api --with web@west'), /^1 .*kubectl edit share one -n isthmus, or .*: isthmus unshare --peer west/)
  await remove('isthmus', 'shares/one')
  t.same(exports(), [], 'after unshare, the export goes with the Share')

  await apply('isthmus', 'exportedservices/default', exported('api'))
  await cli('share api --with job@west')
  t.match(await cli('unshare api --with job@west'), /^0 /)
  await settled()
  t.same([exports(), callers()], [['api to west'], []], 'unshare leaves the export of an ExportedServices')
  await remove('isthmus', 'exportedservices/default')
  t.same(exports(), [])
})

t.test("a command's terms win over a resource, except over the operator's denial", async t => {
  const { apply, remove, cli, callers, parts } = await startSharingScene(t)
  await cli('share api --with web@west --rate 5/s')
  t.match(
    await apply('isthmus', 'shares/api', { with: ['web@west'] }),
    /^False a command has set the intention for web@west of api differently/,
  )
  t.same(parts.tables.configEntry('service-intentions', 'api').value?.sources[0]?.limits, { requestsPerSecond: 5 })
  t.match(await cli('unshare api --with web@west'), /^1 .*kubectl edit share api/, 'the resource would undo this revocation')
  t.match(await apply('isthmus', 'shares/api', { with: ['web@west'], rate: '5/s' }), /^True .*also written by a command, and stays/)
  await remove('isthmus', 'shares/api')
  t.same(callers(), ['web@west all'])
  t.equal(await apply('isthmus', 'serviceintentions/api', intentions({ name: 'web', peer: 'west', action: 'deny' })), 'True')
  t.same(callers(), ['web@west denied'])
})

t.test('an entry of an earlier release belongs to the resource that it names', async t => {
  const { api, parts, apply, cli, exports } = await startSharingScene(t)
  api.failing = /exportedservices/
  api.endWatches(true)
  await eventually(() => api.failures > 0)
  const meta = { 'k8s-resource': 'isthmus/default' }
  await parts.configEntries.write(ExportedServices.parse({ kind: 'exported-services', name: 'default', ...exported('api', 'db'), meta }))
  await cli('share cache --with web@west')
  const applied = apply('isthmus', 'exportedservices/default', exported('api'))
  api.failing = undefined
  await applied
  t.same(exports(), ['api to west', 'cache to west'])
})

t.test('unshare --peer overrides all resources until share --resume, also after a restart and a restore', async t => {
  const dir = temporaryDirectory('sharing')
  const resources = [
    ['shop', 'shares/api', { with: ['web@west', 'web@north'] }],
    ['shop', 'serviceintentions/api', intentions({ name: 'job', peer: 'west', action: 'allow' }, { name: 'web', action: 'allow' })],
    ['isthmus', 'exportedservices/default', exported('*')],
  ] as const
  const start = async () => {
    const scene = await startSharingScene(t, dir)
    for (const peer of ['west', 'north']) await scene.apply('isthmus', `peerpolicies/${peer}`, { shareFrom: ['shop'] })
    for (const [namespace, rest, spec] of resources) await scene.apply(namespace, rest, spec)
    await scene.settled()
    return { ...scene, state: () => [scene.exports(), scene.callers()] }
  }
  const before = await start()
  const [shared, revoked] = [before.state(), [['api to north'], ['web all', 'web@north all']]]
  const backup = join(dir, 'before.tgz')
  await before.cli(`snapshot save ${backup}`)
  t.match(await before.cli('unshare --peer west --dry-run'), /\+ suspension\/west/)
  t.match(await before.cli('unshare --peer wets'), /^1 .*No such share/)
  t.same(before.parts.tables.suspensions().value, [], 'a dry run and a mistyped peer suspend nothing')
  t.match(await before.cli('unshare --peer west'), /^0 [^]*isthmus share --resume west/)
  t.same(before.state(), revoked)
  for (const [namespace, rest] of resources)
    t.match(await before.status(namespace, rest), /^False since "unshare --peer" at 20.* isthmus share --resume west$/)
  t.same(before.state(), revoked, 'the resources do not undo it')
  await before.stop()

  const { cli, state, settled, status } = await start()
  t.same(state(), revoked, 'nor do re-created resources at a restarted server')
  t.match(await cli(`snapshot restore ${backup}`), /^0 [^]*The suspension of west stays/)
  await settled()
  t.same(state(), revoked, 'nor does a restore')
  t.match(await cli('share db --with job@west'), /^0 [^]*no Kubernetes resource shares/, 'a command still shares')
  await cli('unshare db')
  for (const command of ['share', 'check', 'why web@west api'])
    t.match(await cli(command), /no Kubernetes resource shares a service with west/, command)
  await settled()
  t.same(state(), revoked)
  t.match(await cli('share --resume north'), /^1 .*not suspended/)
  t.match(await cli('share --resume west'), /^0 - suspension\/west/)
  t.match(await status('shop', 'shares/api'), /^True/)
  t.same(state(), shared)
  t.match(await cli('audit suspension'), /unshare: create suspension west by token[^]*share resume: delete suspension west by token/)
})

t.test('a share that was restored by hand gives way to its resource at the resume', async t => {
  const { apply, status, cli, callers, exports, remove } = await startSharingScene(t)
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop'] })
  await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  await apply('shop', 'shares/api', { with: ['web@west'], paths: ['/v1'] })
  const limited = callers()
  await cli('unshare --peer west')
  t.match(await cli('share api db --with web@west --replace'), /^0 [^]*does not follow Kubernetes resources/)
  t.same(callers(), ['web@west all'])
  await cli('share --resume west')
  t.match(await status('shop', 'shares/api'), /^True/)
  t.same(callers(), limited, 'the paths of the resource apply again')
  await remove('shop', 'shares/api')
  t.same([callers(), callers('db'), exports()], [[], ['web@west all'], ['db to west']], 'only the share without a resource stays')
})

t.test('unshare SERVICE --peer suspends that service, also while Kubernetes is unavailable', async t => {
  const { api, cluster, apply, status, cli, callers, exports } = await startSharingScene(t)
  await apply('isthmus', 'shares/both', { services: ['api', 'db'], with: ['web@west'] })
  api.failing = /shares/
  api.endWatches(true)
  await eventually(() => api.failures > 0 && [...cluster.resources].some(([kind, { isCurrent }]) => kind.kind === 'Share' && !isCurrent))
  t.notMatch(await cli('unshare db --with web@west'), /lasts only/, 'a revocation lasts')
  const suspended = await cli('unshare api --peer west')
  t.match(suspended, /^0 /)
  t.notMatch(suspended, /lasts only/, 'a suspension lasts')
  api.failing = undefined
  t.match(await status('isthmus', 'shares/both'), /^False .*no Kubernetes resource shares api with west/)
  t.match(await status('isthmus', 'shares/both'), /db for web@west was revoked, and stays closed/)
  t.same(callers('db'), ['web@west denied'], 'the resource does not reopen it')
  await cli('unshare db --with web@west --lift')
  await eventually(() => callers('db').join() === 'web@west all')
  t.same(exports(), ['db to west'])
})

t.test('unshare --peer also removes the last source of a resource that requires a JWT', async t => {
  const { apply, cli, callers } = await startSharingScene(t)
  const jwks = Buffer.from(
    JSON.stringify({ keys: [generateKeyPairSync('ec', { namedCurve: 'P-256' }).publicKey.export({ format: 'jwk' })] }),
  )
  await apply('isthmus', 'jwtproviders/login', { audiences: ['api'], jsonWebKeySet: { local: { jwks: jwks.toString('base64') } } })
  await apply('isthmus', 'servicedefaults/api', { protocol: 'http' })
  const spec = { ...intentions({ name: 'web', peer: 'west', action: 'allow' }), jwt: { providers: [{ name: 'login' }] } }
  t.match(await apply('isthmus', 'serviceintentions/api', spec), /^True/)
  t.match(await cli('unshare --peer west'), /^0 /)
  t.same(callers(), [])
})
