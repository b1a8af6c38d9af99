// A restore on a host that has the cluster's data: what was closed stays closed, and what was made since stays usable.
import { storedImports } from '../../../../src/agent/state/catalog/tables/stored-imports.ts'
import { mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { issue } from '../../../support/partner-pki.ts'
import { eventually } from '../../../support/until.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

const root = '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a'

async function scene(t: Test) {
  const agent = await agentWithHttp({ config: { acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: root } } } })
  t.teardown(() => agent.close())
  const request = (method: string, path: string, body?: object, token = root) =>
    fetch(`${agent.url}/v1/${path}`, {
      method,
      headers: { 'X-Consul-Token': token },
      ...(body && { body: body instanceof ArrayBuffer ? body : JSON.stringify(body) }),
    })
  const send = async (method: string, path: string, body?: object): Promise<any> => {
    const response = await request(method, path, body)
    const text = await response.text()
    if (!response.ok) throw new Error(`${response.status} ${text}`)
    return text && JSON.parse(text)
  }
  const saveArchive = async () => (await request('GET', 'snapshot')).arrayBuffer()
  const restoreArchive = async (archive: ArrayBuffer, query = '') =>
    (await send('PUT', `snapshot?format=json${query}`, archive)).Lines.join('\n') as string
  /** Saves a backup, and returns the function that restores it. */
  const save = async () => {
    const archive = await saveArchive()
    return (query = '') => restoreArchive(archive, query)
  }
  const shares = async (query = '') =>
    (await send('GET', `isthmus/shares${query}`)).flatMap((each: any) =>
      each.IsRevoked && !each.Exported ? [] : `${each.Service} ${each.Caller}@${each.Peer} ${each.Access}`,
    )
  return { ...agent.parts, store: agent.store, request, send, save, saveArchive, restoreArchive, shares }
}

t.test('revoked shares and imports stay closed, and deleted entries and keys return', async t => {
  const { send, save, shares, tables } = await scene(t)
  const imported = { Services: ['log@east'], Callers: ['web'] }
  await send('PUT', 'config', { Kind: 'service-defaults', Name: 'db', Protocol: 'http' })
  await send('PUT', 'isthmus/shares', { Services: ['api'], Callers: ['web@east'] })
  await send('PUT', 'isthmus/shares', { Services: ['db'], Callers: ['web@east'], Paths: ['/v1'] })
  await send('PUT', 'isthmus/imports', imported)
  await send('PUT', 'kv/a', {})
  const restore = await save()
  await send('DELETE', 'isthmus/shares', { Services: ['db'], Peers: ['east'] })
  await send('DELETE', 'isthmus/imports', imported)
  await send('DELETE', 'config/service-intentions/api')
  await send('DELETE', 'kv/a')

  for (const attempt of ['the first restore', 'a repeated one']) {
    const report = await restore()
    t.match(report, 'Stays closed: db for web@east. To reopen it: isthmus unshare db --with web@east --lift', attempt)
    t.match(report, 'Stays closed: the import of log@east for web. To reopen it: isthmus import log@east --for web')
    t.same(await shares(), ['api web@east all'], 'the deleted entry is back, and the revoked share has not even its export')
    t.notOk(mayImport(storedImports(tables), 'web', 'log', 'east'), 'the import stays closed')
  }
  await send('DELETE', 'isthmus/shares', { Services: ['db'], Callers: ['web@east'], Lift: true })
  t.same(await shares(), ['api web@east all', 'db web@east /v1, /v1/*'], 'the advised command reopens it on the terms of the backup')
  t.ok(tables.kv('a').value, 'the deleted key is back')
})

for (const partition of ['default', 'team'])
  t.test(`a revocation during the restore stays, in the partition ${partition}`, async t => {
    const { send, save, store, shares } = await scene(t)
    if (partition !== 'default') await send('PUT', 'partition', { Name: partition })
    const [path, share] = [`isthmus/shares?partition=${partition}`, { Services: ['api'], Callers: ['web@east'] }]
    await send('PUT', path, { ...share, Callers: ['web@east', 'cron@east'] })
    const restore = await save()
    await send('DELETE', `config/exported-services/${partition}?partition=${partition}`)
    await send('PUT', path, { ...share, Limits: { RequestsPerSecond: 5 } })
    const txn = store.txn.bind(store)
    store.txn = async next => {
      if (next.isRestore && next.ops.some(op => 'key' in op && op.key.includes('config/'))) {
        store.txn = txn
        await send('DELETE', path, share)
      }
      return txn(next)
    }
    t.match(await restore(), 'Stays closed: api for web@east')
    t.same(await shares(`?partition=${partition}`), ['api cron@east all', 'api web@east denied'], 'only the other caller is restored')
  })

t.test('a restore saves the state that it replaces, and continues if it cannot', async t => {
  const { request, send, tables, backup } = await scene(t)
  const directory = join(dirname(backup.key.file), 'backups')
  const restore = async (archive: ArrayBuffer) => (await send('PUT', 'snapshot?format=json', archive)).Replaced as string
  const archive = await (await request('GET', 'snapshot')).arrayBuffer()
  await send('PUT', 'kv/newer', {})
  const file = (await restore(archive)).split(' ').at(-1)!
  t.notOk(tables.kv('newer').value, 'the restore has deleted the newer key')
  t.equal(statSync(file).mode & 0o777, 0o600)
  await restore(new Uint8Array(readFileSync(file)).buffer)
  t.ok(tables.kv('newer').value, 'the saved file brings it back')
  for (let i = 0; i < 2; i++) await restore(archive)
  t.equal(readdirSync(directory).length, 3, 'the oldest file is deleted')

  await send('PUT', 'kv/newer', {})
  rmSync(directory, { recursive: true })
  writeFileSync(directory, '')
  t.match(await restore(archive), /^The replaced state was not saved/)
  t.notOk(tables.kv('newer').value, 'the restore is complete without it')
})

t.test('deleted peerings return only with --with-deleted, and their revoked shares stay closed even then', async t => {
  const { send, save, shares, peerings, tables } = await scene(t)
  const names = () => tables.peerings().value.flatMap(each => (each.state === 'DELETING' ? [] : each.name))
  await peerings.generateToken({ peerName: 'east' })
  await send('PUT', 'isthmus/shares', { Services: ['api'], Callers: ['web@east'] })
  const restore = await save()
  await send('POST', 'isthmus/offboard', { Peer: 'east' })
  await peerings.generateToken({ peerName: 'west' })
  t.match(await restore(), /stay deleted: east\.\n.*isthmus snapshot restore FILE --with-deleted\n.*isthmus invite NAME --renew/)
  t.same(names(), ['west'], 'the newer peering stays')
  await restore('&with-deleted')
  t.same(names(), ['east'])
  t.same(await shares(), [])
})

t.test('deleted tokens return only with --with-deleted, and newer tokens keep their policies', async t => {
  const { request, send, save } = await scene(t)
  const create = async () => {
    const policy = await send('PUT', 'acl/policy', { Name: 'writer', Rules: 'key_prefix "" { policy = "write" }' })
    return { policy, ...(await send('PUT', 'acl/token', { Policies: [{ ID: policy.ID }] })) }
  }
  const former = await create()
  const restore = await save()
  await send('DELETE', `acl/token/${former.AccessorID}`)
  await send('DELETE', `acl/policy/${former.policy.ID}`)
  const newer = await create()
  const statuses = () => Promise.all([former, newer].map(async each => (await request('PUT', 'kv/a', {}, each.SecretID)).status))
  t.match(await restore(), `stay deleted: ${former.AccessorID}`)
  t.same(await statuses(), [403, 200])
  t.equal((await send('GET', 'acl/policy/name/writer')).ID, newer.policy.ID, 'the newer policy keeps its name')
  await restore('&with-deleted=false')
  t.same(await statuses(), [403, 200], 'a false value brings nothing back')
  await restore('&with-deleted')
  t.same(await statuses(), [200, 403])
})

t.test("on a new host, Tuesday's backup applies after Monday's, and keeps what that host has changed", async t => {
  const [lost, next] = [await scene(t), await scene(t)]
  const create = (at: typeof lost) => at.send('PUT', 'acl/token', { ServiceIdentities: [{ ServiceName: 'web' }] })
  const [leaked, deletedHere] = [await create(lost), await create(lost)]
  const joinToken = await lost.send('POST', 'operator/join-token', {})
  const monday = await lost.saveArchive()
  await lost.send('POST', 'isthmus/evict', { Name: leaked.AccessorID })
  await lost.send('DELETE', `operator/join-token/${joinToken.ID}`)
  const replacement = await create(lost)
  const tuesday = await lost.saveArchive()

  await next.restoreArchive(monday)
  await next.send('DELETE', `acl/token/${deletedHere.AccessorID}`)
  const createdHere = await create(next)
  const working = async () => {
    const tokens = Object.entries({ leaked, replacement, deletedHere, createdHere })
    const responses = await Promise.all(tokens.map(([, each]) => next.request('GET', 'acl/token/self', undefined, each.SecretID)))
    return tokens.flatMap(([name], at) => (responses[at]!.ok ? name : []))
  }
  t.match(await next.restoreArchive(tuesday), `stay deleted: ${deletedHere.AccessorID}`)
  t.same(await working(), ['replacement', 'createdHere'], 'the changes of both hosts hold')
  t.same(await next.send('GET', 'operator/join-tokens'), [], 'the revoked join token is gone')
  t.same(next.tables.revoked().value.length, 1, "the leaked token's certificates are revoked")
  await next.send('DELETE', `acl/token/${replacement.AccessorID}`)
  for (const archive of [tuesday, monday]) await next.restoreArchive(archive)
  t.same(await working(), ['createdHere'], 'both backups now count as older than the host')
})

t.test('a partner that is newer than the backup keeps its imports, and gains no terms', async t => {
  const { send, save, shares, tables } = await scene(t)
  const createGuest = () => send('PUT', 'isthmus/guests/acme', { Callers: [{ Name: 'web', Certificates: [issue('web').cert] }] })
  await send('PUT', 'config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  await send('PUT', 'config', { Kind: 'mesh', Guests: { Domain: 'partners.example' } })
  await createGuest()
  await send('PUT', 'isthmus/shares', { Services: ['api', 'db'], Callers: ['web@acme'] })
  const restore = await save()
  await send('POST', 'isthmus/offboard', { Peer: 'acme' })
  await eventually(() => !tables.peering('acme').value)
  await createGuest()
  await send('PUT', 'isthmus/shares', { Services: ['api'], Callers: ['web@acme'], Paths: ['/public'] })
  await send('POST', 'peering/token', { PeerName: 'east' })
  await send('PUT', 'isthmus/imports', { Services: ['log@east'], Callers: ['web'] })

  t.match(await restore(), /Withheld: api for web@acme, .*: isthmus share api --with web@acme --path \/public$/m)
  t.same(await shares(), [], "the new guest has none of the former one's shares")
  t.same(
    ['web', 'job'].map(caller => mayImport(storedImports(tables), caller, 'log', 'east')),
    [true, false],
    'the new peering keeps its imports',
  )
})

t.test('the repetition of a failed restore names the copy of the state before the first attempt', async t => {
  const { send, saveArchive, store } = await scene(t)
  const archive = await saveArchive()
  await send('PUT', 'kv/newer', {})
  const txn = store.txn.bind(store)
  store.txn = next => (next.ops.some(op => 'key' in op && op.key === 'kv/newer') ? Promise.reject(new Error('disk')) : txn(next))
  await t.rejects(send('PUT', 'snapshot', archive))
  store.txn = txn
  const { copy } = JSON.parse(Buffer.from((await store.get('cluster/restore'))!.value).toString())
  t.match((await send('PUT', 'snapshot?format=json', archive)).Replaced, `isthmus snapshot restore ${copy}`)
})
