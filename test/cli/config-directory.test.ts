// `config write` applies a directory of config entries as a whole.
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { dirname, join } from 'node:path'
import { json } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { managedTag } from '../../src/mesh/catalog/single-host.ts'
import { configEntryName } from '../../src/mesh/validation/config-entry-check.ts'
import type { WhatIfAnswer } from '../../src/wire/views/ui-views.ts'
import { type AgentPartsOptions, agentWithHttp } from '../support/scenes/agent-parts.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { against, isthmus } from './harness.ts'

/** Creates a directory with a file for each entry, or with the named files. */
function directory(...contents: (object | [name: string, text: string])[]): string {
  const root = temporaryDirectory('entries')
  for (const [at, content] of contents.entries()) {
    const [name, text] = Array.isArray(content) ? (content as [string, string]) : [`${at}.json`, JSON.stringify(content)]
    mkdirSync(dirname(join(root, name)), { recursive: true })
    writeFileSync(join(root, name), text)
  }
  return root
}

async function scene(t: Test, options: AgentPartsOptions = {}) {
  const agent = await agentWithHttp({ grpc: false, defaultAction: 'deny', ...options })
  t.teardown(() => agent.close())
  const run = against(agent.url)
  const entries = () => agent.parts.tables.configEntries().value
  return {
    agent,
    run,
    entries,
    labels: () => entries().map(each => `${each.kind}/${configEntryName(each)}`),
    write: (path: string, ...flags: string[]) => run(['config', 'write', ...flags, path]),
  }
}

const defaults = (Name: string, Protocol = 'http', more = {}) => ({ Kind: 'service-defaults', Name, Protocol, ...more })
const router = (Name: string, Service: string) => ({
  Kind: 'service-router',
  Name,
  Routes: [{ Match: { HTTP: { PathPrefix: '/a' } }, Destination: { Service } }],
})
const intentions = (Name: string, ...Sources: object[]) => ({ Kind: 'service-intentions', Name, Sources })
const allow = (Name: string, more = {}) => ({ Name, Action: 'allow', ...more })
const group = { Kind: 'sameness-group', Name: 'shop', IncludeLocal: true, Members: [{ Peer: 'north' }] }

void t.test('entries are validated as their final state, and only the changed ones are written, in one transaction', async t => {
  const { write, entries } = await scene(t)
  const others = [router('web', 'api'), intentions('api', allow('web', { SamenessGroup: 'shop' })), group]
  t.match(await write(directory(...others, defaults('api'), defaults('web'))), { code: 0 })
  t.equal(new Set(entries().map(each => each.modifyIndex)).size, 1, 'all entries have one revision')
  const linked = directory(...others, defaults('api', 'grpc'), defaults('web', 'grpc'))
  t.equal(
    (await write(linked)).stdout,
    'Config entry written: service-defaults/api\nConfig entry written: service-defaults/web\nConfig entries unchanged: 3\n',
    'two linked protocols change together',
  )
  const stored = entries()
  t.equal((await write(linked)).stdout, 'Config entries unchanged: 5\n')
  const invalid = await write(directory(defaults('other'), defaults('api', 'tcp')))
  t.match(invalid, { code: 1, stdout: '', stderr: /service-defaults\/api: .*inconsistent protocols/ })
  t.strictSame(entries(), stored, 'neither an unchanged nor an invalid directory writes anything')
})

void t.test('--dry-run shows the differences and the access, and --exit-code reports them', async t => {
  const { write, entries } = await scene(t)
  const present = directory(defaults('api'), intentions('api', allow('web')))
  await write(present)
  const stored = entries()
  const imports = { Kind: 'imported-services', Name: 'north', Services: [{ Name: 'db', Callers: ['api'] }] }
  const next = directory(defaults('api', 'grpc'), intentions('api', allow('job')), imports)
  const { code, stdout } = await write(next, '--dry-run')
  t.equal(code, 0)
  t.match(stdout, 'Would update service-defaults/api\n  - Protocol: "http"\n  + Protocol: "grpc"\n')
  t.match(stdout, /^Calls would be allowed: job may call api/m)
  t.match(stdout, /^Calls would be refused: web has lost/m)
  t.match(stdout, /^Calls would be refused: .* may no longer call db@north/m)
  t.equal((await write(next, '--exit-code')).code, 2, 'a difference')
  t.equal((await write(present, '--exit-code')).code, 0, 'no difference')
  t.equal((await write(directory(router('db', 'db')), '--exit-code')).code, 1, 'an invalid entry')
  t.strictSame(entries(), stored, 'nothing is written')
})

void t.test('all partitions are validated before the first is written', async t => {
  const { write, run, labels } = await scene(t)
  await run(['partition', 'create', '--name', 'team'])
  t.match(await write(directory(defaults('api'), { ...router('db', 'db'), Partition: 'team' })), { code: 1, stderr: 'protocol "tcp"' })
  t.strictSame(labels(), [])
  const valid = directory(
    router('api', 'api'),
    defaults('api', 'tcp', { Partition: 'team' }),
    defaults('api', 'http', { Partition: 'default' }),
  )
  t.match(await write(valid), { code: 0 }, 'an entry without Partition is written together with those that name its partition')
})

void t.test('a directory is read with its subdirectories and links, without hidden and foreign files', async t => {
  const { write, labels } = await scene(t)
  const root = directory(
    ['README.md', '# Mesh'],
    ['.git/config.json', 'no entry'],
    ['api.hcl.orig', 'no entry'],
    ['team/api.HCL', '\uFEFFKind = "service-defaults"\r\nName = "api"\r\n'],
  )
  symlinkSync(directory(['web.yaml', 'Kind: service-defaults\nName: web\n']), join(root, 'common'))
  symlinkSync(root, join(root, 'team', 'loop'))
  symlinkSync(join(root, 'team', 'api.HCL'), join(root, 'again.hcl'))
  t.match(await write(root), { code: 0, stderr: /^Note: only .* are read, and not: \S+api\.hcl\.orig\n$/ })
  t.strictSame(labels(), ['service-defaults/api', 'service-defaults/web'])

  symlinkSync(join(root, 'missing'), join(root, 'broken'))
  const refusals: [string, RegExp][] = [
    [root, /^Failed to read the directory .*broken/],
    [directory(['README.md', '']), /has no \*\.hcl/],
    [directory(defaults('db'), ['empty.hcl', '']), /empty\.hcl/],
    [directory(defaults('db'), ['package.json', '{"name": "mesh"}']), /in \S+package\.json: .*Kind/],
    [directory(defaults('db'), defaults('DB')), /service-defaults\/DB is defined in \S+0\.json and again in \S+1\.json/],
    [directory(['dump.json', ' '.repeat(17 * 2 ** 20)]), /with \S+dump\.json, its files exceed 16 MiB/],
  ]
  for (const [path, stderr] of refusals) t.match(await write(path), { code: 1, stdout: '', stderr })
  t.equal(labels().length, 2, 'no refused directory has written an entry')
})

void t.test('an outdated copy that would open access refuses the whole directory', async t => {
  const { write, run, labels } = await scene(t)
  await write(directory(intentions('api', allow('web'))))
  const copy = (await run(['config', 'read', '--kind', 'service-intentions', '--name', 'api'])).stdout
  await write(directory(intentions('api', allow('other'))))
  t.match(await write(directory(defaults('db'), ['copy.json', copy])), { code: 1, stderr: 'has changed since this copy was read' })
  t.strictSame(labels(), ['service-intentions/api'])
})

void t.test('a directory reopens no revoked call, and its other changes apply', async t => {
  const { write, run, agent } = await scene(t)
  const shared = [
    { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ SamenessGroup: 'shop' }] }] },
    intentions('api', allow('web', { SamenessGroup: 'shop' }), allow('job', { Peer: 'north' })),
    group,
  ]
  await write(directory(...shared))
  t.match(await run(['unshare', 'api', '--peer', 'north']), { code: 0 })
  const root = directory(...shared, defaults('db'))
  t.match(await write(root), { code: 0, stdout: 'written: service-defaults/db', stderr: /web@north was revoked, and stays closed/ })
  const { sources } = agent.parts.tables.configEntry('service-intentions', 'api').value!
  t.strictSame(
    sources.filter(each => each.peer === 'north' && each.action !== 'deny'),
    [],
  )
  t.match(await write(root), { stdout: /^Config entries unchanged: 4\n$/, stderr: 'stays closed' }, 'the next run writes nothing')
})

void t.test('--prune deletes what the files lack, and lists the entries that it keeps', async t => {
  const { write, labels, agent } = await scene(t)
  const register = (body: object) => fetch(`${agent.url}/v1/agent/service/register`, { method: 'PUT', body: JSON.stringify(body) })
  for (const Name of ['running', 'sourced']) await register({ Name, Port: 80, Connect: { SidecarService: {} } })
  await register({ Name: 'app', Port: 80, Tags: [managedTag] })
  const wildcard = intentions('*', allow('web'))
  const kept = [
    intentions('db', { Name: 'web', Action: 'deny' }),
    group,
    defaults('limited', 'tcp', { MaxInboundConnections: 5 }),
    defaults('running'),
    defaults('sourced', 'tcp', { Meta: { 'isthmus-source-address': '127.0.0.7' } }),
    intentions('app', allow('job', { SamenessGroup: 'shop' })),
    defaults('pod', 'http', { Meta: { 'k8s-resource': 'shop/pod' } }),
  ]
  await write(directory(wildcard, ...kept, defaults('old'), router('old', 'old'), intentions('old', allow('job'))))
  const root = directory(wildcard)
  t.match(await write(root, '--prune', '--exit-code'), { code: 2, stdout: 'Would delete service-router/old' })
  const { code, stdout } = await write(root, '--prune')
  t.equal(code, 0, 'the write succeeds')
  t.strictSame(stdout.trim().split('\n').sort(), [
    'Config entries unchanged: 1',
    'Config entry deleted: service-defaults/old',
    'Config entry deleted: service-intentions/old',
    'Config entry deleted: service-router/old',
    'Not pruned, and no drift: service-defaults/pod, service-intentions/app, sameness-group/shop and 4 more; --dry-run says why',
  ])
  t.strictSame((await write(root, '--prune', '--dry-run')).stdout.match(/^Not pruned.*/gm)!.sort(), [
    'Not pruned: sameness-group/shop: another entry needs it (cannot delete the sameness-group shop; first remove it from service-intentions/app)',
    'Not pruned: service-defaults/limited: its deletion could open access',
    'Not pruned: service-defaults/pod: it belongs to Kubernetes',
    'Not pruned: service-defaults/running: its deletion would change the protocol of a running service',
    'Not pruned: service-defaults/sourced: its deletion would change the source address of a running service',
    'Not pruned: service-intentions/app: it belongs to the command "share --app"',
    'Not pruned: service-intentions/db: its deletion could open access',
  ])
  t.equal((await write(root, '--prune', '--exit-code')).code, 0, 'kept entries are no difference')
  for (const path of [directory(), directory(['none.json', '[]']), join(root, '0.json'), join(root, 'missing')])
    t.match(await write(path, '--prune'), { code: 1, stdout: '', stderr: 'check the path' })
  t.equal(labels().length, kept.length + 1)
})

void t.test('--prune deletes a route that has left the files, unless calls would escape a restriction', async t => {
  const { write, labels, run } = await scene(t)
  const web = (terms = {}) => allow('web', { Peer: 'north', ...terms })
  const exports = { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: 'north' }] }] }
  const files = [defaults('api'), defaults('orders'), exports, intentions('api', web())]
  await write(directory(...files, router('api', 'orders')))
  t.match(await write(directory(...files), '--prune'), { code: 0, stdout: 'deleted: service-router/api' }, 'a broken route is deleted')

  const resolver = { Kind: 'service-resolver', Name: 'orders', Subsets: { v1: { Filter: 'Service.Meta.version == v1' } } }
  const toSubset = { ...router('api', ''), Routes: [{ Destination: { Service: 'orders', ServiceSubset: 'v1' } }] }
  await write(directory(...files, toSubset, resolver, intentions('orders', web({ Limits: { RequestsPerSecond: 5 } }))))
  const root = directory(...files, defaults('new'))
  const failed = await write(root, '--prune')
  t.match(failed, { code: 1, stderr: 'routes that the files lack are still in effect' }, 'a route that stays fails the write')
  t.match(failed.stdout, 'written: service-defaults/new', 'the other changes are written')
  t.match(failed.stdout, 'Not pruned: service-router/api: its deletion could let calls escape a quota at orders')
  t.equal((await write(root, '--prune')).code, 1, 'the next write keeps it too')
  const asTcp = await write(directory(defaults('api', 'tcp'), ...files.slice(1)), '--prune')
  t.match({ ...asTcp, labels: labels().join() }, { code: 1, labels: 'service-router/api' }, 'and one that changes the protocol')
  const drift = await write(root, '--prune', '--exit-code')
  t.equal(drift.code, 2, 'it is drift')
  const steps = (text: string) => text.match(/(?<=isthmus )config delete .*/g)!
  t.strictSame(steps(drift.stdout), steps(failed.stdout), 'the drift check advises the same steps')
  for (const step of steps(failed.stdout)) t.match(await run(step.split(' ')), { code: 0 }, step)
  t.equal((await write(root, '--prune')).code, 0, 'after those steps, the write succeeds')
  t.notMatch(labels().join(), /router|resolver|intentions\/orders/, 'and the cluster matches the files')

  const shared = [...files, intentions('orders', web())]
  await write(directory(...shared, router('api', 'orders')))
  await run(['unshare', 'orders', '--with', 'web@north'])
  const revoked = await write(directory(...shared), '--prune')
  t.match(revoked, { code: 1, stdout: 'escape a revocation at orders' }, 'a revocation counts although the files list its caller')
})

void t.test("a team's token writes nothing unless it may write all files, and prunes only its own entries", async t => {
  const { write, run, labels } = await scene(t, { acl: { tokens: { initialManagement: 'root' } } })
  const asRoot = ['--token', 'root']
  await run(['acl', 'policy', 'create', ...asRoot, '--name', 'shop', '--rules', 'service_prefix "shop-" { policy = "write" }'])
  const created = await run(['acl', 'token', 'create', ...asRoot, '--policy-name', 'shop', '--format', 'json'])
  const asTeam = ['--token', (JSON.parse(created.stdout) as { SecretID: string }).SecretID]
  await write(directory(defaults('shop-old'), defaults('billing')), ...asRoot)
  t.match(await write(directory(defaults('shop-new'), defaults('other')), ...asTeam), {
    code: 1,
    stderr: 'service-defaults/other: Permission denied',
  })
  t.strictSame(labels(), ['service-defaults/billing', 'service-defaults/shop-old'])
  const pruned = await write(directory(defaults('shop-new')), '--prune', ...asTeam)
  t.match(pruned, { code: 0, stderr: 'prunes only the entries that it may read and write' })
  t.notMatch(pruned.stdout + pruned.stderr, 'billing')
  t.strictSame(labels(), ['service-defaults/billing', 'service-defaults/shop-new'])
})

void t.test('config list saves a directory that changes nothing here, and creates the same entries elsewhere', async t => {
  const [source, target] = [await scene(t), await scene(t)]
  const edge = [
    { Kind: 'api-gateway', Name: 'edge', Listeners: [{ Name: 'http', Port: 8080, Protocol: 'http' }] },
    { Kind: 'http-route', Name: 'site', Parents: [{ Name: 'edge' }], Rules: [{ Services: [{ Name: 'api' }] }] },
    {
      Kind: 'ingress-gateway',
      Name: 'in',
      Defaults: { MaxConnections: 5 },
      Listeners: [{ Port: 8081, Protocol: 'http', Services: [{ Name: 'api' }] }],
    },
  ]
  const common = [{ Kind: 'mesh' }, { Kind: 'proxy-defaults', Name: 'global' }, group, intentions('*', allow('web'))]
  await source.write(directory(defaults('api'), { Kind: 'service-defaults', Name: 'db' }, router('api', 'api'), ...common, ...edge))
  t.equal((await source.run(['config', 'list'])).stdout, `${source.labels().join('\n')}\n`)
  const saved = join(directory(), 'saved')
  t.match(await source.run(['config', 'list', '--output-dir', saved]), { code: 0, stdout: ': 10\n' })
  t.notMatch(readFileSync(join(saved, 'service-intentions', '%2A.json'), 'utf8'), 'Index')
  t.match(await source.write(saved, '--exit-code'), { code: 0, stdout: /^Dry run: 0 of 10/ })
  await target.write(saved)
  t.strictSame(target.labels(), source.labels())
  t.match(await source.run(['config', 'list', '--output-dir', saved]), { code: 1, stderr: 'it is not empty' })
})

void t.test('validate checks entries against each other without an agent', async t => {
  const routes = directory(['web/router.json', JSON.stringify(router('web', 'web'))])
  t.match(await isthmus(['validate', routes]), { code: 1, stderr: /router\.json: service-router\/web: .*protocol "tcp"/ })
  t.match(await isthmus(['validate', routes, directory(defaults('web'))]), { code: 0, stdout: 'Configuration is valid!' })
  t.match(await isthmus(['validate', directory()]), { code: 1, stderr: 'check the path' }, 'an empty directory fails')
  const ofAgent = directory(['agent.hcl', 'datacentre = "east"'], ['entries/web.json', JSON.stringify(defaults('web'))])
  t.match(await isthmus(['validate', ofAgent]), { code: 1, stderr: 'datacentre' }, "an agent's directory may have entries below it")
})

void t.test('saved entries include the revocations only with a flag', async t => {
  const { run, write } = await scene(t)
  await write(directory(intentions('api', allow('*', { Peer: 'east' }))))
  await run(['unshare', 'api', '--with', 'web@east'])
  const saved = async (...flags: string[]) => {
    const path = join(directory(), 'saved')
    const { stderr } = await run(['config', 'list', '--output-dir', path, ...flags])
    const { Sources } = JSON.parse(readFileSync(join(path, 'service-intentions/api.json'), 'utf8'))
    return { stderr, sources: Sources.map((each: any) => `${each.Name} ${each.Action}`).join() }
  }
  t.match(await saved(), { sources: /^\* allow$/, stderr: 'add --with-revocations' })
  t.same(await saved('--with-revocations'), { sources: 'web deny,* allow', stderr: '' })
})

void t.test('whatif takes a directory', async t => {
  const { run } = await scene(t)
  const permitted = intentions('api', { Name: 'web', Permissions: [{ Action: 'allow', HTTP: { PathPrefix: '/a' } }] })
  t.match(await run(['whatif', directory(permitted, defaults('api'))]), { code: 0, stdout: /^web -> api GET \/a/m })
})

void t.test('whatif shows that a revoked caller stays closed', async t => {
  const { run, agent } = await scene(t)
  await run(['share', 'api', '--with', 'web@east', '--with', 'cron@east'])
  await run(['unshare', 'api', '--with', 'web@east'])
  const reopening = intentions('api', ...['web', 'cron', 'shop'].map(name => allow(name, { Peer: 'east' })))
  const { stdout } = await run(['whatif', directory(reopening)])
  t.same(stdout.match(/^\S+(?= -> api)/gm), ['shop@east'])
  t.match(stdout, 'api for web@east was revoked, and stays closed')
  const response = await fetch(`${agent.url}/v1/isthmus/whatif`, { method: 'POST', body: JSON.stringify({ Write: [reopening] }) })
  t.match(((await response.json()) as WhatIfAnswer).Changed, { length: 1, 0: { Source: 'shop@east' } }, 'the endpoint agrees')
})

void t.test('a dry run names the clients of a gateway that gain or lose access', async t => {
  const { write } = await scene(t)
  const ingress = (Port: number) => ({
    Kind: 'ingress-gateway',
    Name: 'edge',
    Listeners: [{ Port, Protocol: 'http', Services: [{ Name: 'api' }] }],
  })
  await write(directory(defaults('api'), intentions('api', allow('edge')), ingress(8080)))
  const { stdout } = await write(directory(ingress(8081)), '--dry-run')
  t.match(stdout, /clients of edge may send .* to \S+:8081/)
  t.match(stdout, /clients of edge may no longer send .* to \S+:8080/)
})

void t.test("a group's files cause no problem in a member that they list, and that does not run their service", async t => {
  const { write, run } = await scene(t, { datacenter: 'east', grpc: true })
  await run(['peering', 'generate-token', '--name', 'north'])
  const files = (consumer: object) => [
    { ...group, Members: [{ Peer: 'east' }, { Peer: 'north' }] },
    { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [consumer] }] },
    intentions('api', allow('web', { SamenessGroup: 'shop' })),
  ]
  t.notMatch((await write(directory(...files({ SamenessGroup: 'shop' })))).stderr, 'no peering')
  const { stdout } = await run(['check'])
  t.match(stdout, 'exported to a sameness group, and not running in this cluster: api')
  t.notMatch(stdout, /no such service|no peering/)
  await write(directory(...files({ Peer: 'north' })))
  t.match((await run(['check'])).stdout, 'no such service has a sidecar', 'an export to a peer by name still needs the service')
})

void t.test('an agent without the endpoint gets the entries one by one, each after those that it needs', async t => {
  const written: string[] = []
  const consul = createServer((request, response) => {
    if (request.url !== '/v1/config') return void response.writeHead(404).end('Invalid URL path: not a recognized HTTP API endpoint')
    void json(request).then(body => {
      const { Kind } = body as { Kind: string }
      if (Kind === 'service-router' && written.length === 0) return response.writeHead(500).end('uses a protocol "tcp"')
      written.push(Kind)
      return response.end('true')
    })
  })
  await new Promise<void>(resolve => consul.listen(0, '127.0.0.1', resolve))
  t.teardown(() => void consul.close())
  const run = against(`http://127.0.0.1:${(consul.address() as AddressInfo).port}`)
  t.match(await run(['config', 'write', directory(router('web', 'web'))]), { code: 1, stderr: 'uses a protocol "tcp"' })
  const root = directory(router('web', 'web'), defaults('web'))
  for (const flag of ['--dry-run', '--prune'])
    t.match(await run(['config', 'write', flag, root]), { code: 1, stderr: `does not support ${flag}` })
  t.match(await run(['config', 'write', root]), { code: 0, stderr: 'they are written one by one' })
  t.strictSame(written, ['service-defaults', 'service-router'])
})
