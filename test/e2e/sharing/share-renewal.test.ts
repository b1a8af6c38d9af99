// An expired share is renewed in one step, on exactly its former terms, by the commands that isthmus advises. With real processes and calls.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import t from 'tap'
import type { ShareRow } from '../../../src/wire/sharing/shares.ts'
import { against, isthmus } from '../../cli/harness.ts'
import { call, cliPath, until } from '../../support/processes.ts'
import { eastName, startTwoClusters } from '../../support/scenes/two-clusters.ts'

const scene = await startTwoClusters()
t.teardown(() => scene.stop())
const { west } = scene
const address = `127.0.0.1:${west.ports.http}`
const web = `web@${eastName}`
const past = '2020-01-01T00:00:00Z'
const cli = (words: string) => against(`http://${address}`)(words.split(' '))
const withAddress = (words: string) => isthmus([...words.split(' '), '--http-addr', address])

type Source = Record<string, unknown>
const sources = async (service = 'api') =>
  ((await west.api('GET', `/v1/config/service-intentions/${encodeURIComponent(service)}`)).json as { Sources: Source[] }).Sources
const row = async (service = 'api') =>
  ((await west.api('GET', '/v1/isthmus/shares')).json as ShareRow[]).find(each => each.Service === service && each.Caller === 'web')!
const status = async (path: string, method = 'GET') => (await call(scene.apiPort, path, { method, timeoutMs: 5000 })).status
const passes = (path: string) => until(`${path} passes`, async () => (await status(path)) === 200)
const withoutExpiry = (list: Source[]) => list.map(({ ExpiresAt: _time, ...source }) => source)

/** Moves the expiry of web's share into the past. */
async function expire(service = 'api'): Promise<void> {
  const next = (await sources(service)).map(each => (each['Name'] === 'web' ? { ...each, ExpiresAt: past } : each))
  await scene.intentions(service, next)
  await until('the share has expired', async () => (await row(service)).Access.startsWith('expired'))
}

/** Runs the command at the end of an advice in a shell. Its environment names a port on which no agent listens. */
async function paste(output: string, advice: RegExp): Promise<void> {
  const command = /isthmus .*/.exec(output.split('\n').findLast(line => advice.test(line)) ?? '')?.[0]
  if (command === undefined) throw new Error(`no advice in: ${output}`)
  const script = `isthmus() { "${process.execPath}" "${cliPath}" "$@"; }; ${command}`
  await promisify(execFile)('sh', ['-c', script], { env: { ...process.env, ISTHMUS_HTTP_ADDR: '127.0.0.1:1' } })
}

await t.test('a renewal after a restart restores the paths, methods and quota, and nothing more', async t => {
  await cli(`share api --with ${web} --path /v1 --method GET --rate 100/s --concurrency 7 --for 1h`)
  const before = await sources()
  await expire()
  await until('calls are refused', async () => (await status('/v1').catch(() => 0)) !== 200)
  await west.restartAgent()
  t.equal((await row()).ExpiresAt, past, 'the API has the time of the expiry')
  t.match((await cli('share api')).stdout, new RegExp(` ${past}\n$`), 'so has the last column of the list')
  t.match(await cli(`share api --with ${web} --for 30d`), { code: 0 })
  t.strictSame(withoutExpiry(await sources()), withoutExpiry(before))
  t.ok(Date.parse((await row()).ExpiresAt) > Date.now() + 29 * 86_400_000, 'it has the new expiry')
  await passes('/v1/orders')
  t.equal(await status('/admin'), 403, 'another path stays denied')
  t.equal(await status('/v1', 'DELETE'), 403, 'another method stays denied')
})

await t.test('each advice for an expired share works when pasted', async t => {
  const before = withoutExpiry(await sources())
  for (const words of ['check', `why ${web} api`, `share api --with ${web}`, `intention create ${web} api`]) {
    await expire()
    const { stdout, stderr } = await withAddress(words)
    t.match(stdout + stderr, words.startsWith('intention') ? 'has expired' : `expired at ${past}`, `${words} names the expiry`)
    await paste(stdout + stderr, /to renew it/i)
    t.strictSame(withoutExpiry(await sources()), before, `the advice of ${words} renews the share`)
  }
})

await t.test('why names the expiry while another caller keeps the export', async t => {
  await cli(`share api --with job@${eastName}`)
  await expire()
  t.match((await cli(`why ${web} api GET /v1`)).stdout, /\ndeny: .*expired at 2020.*\nnext: to renew it on the same terms: isthmus share/)
})

await t.test('audit mode does not let an expired caller through', async t => {
  const Sources = await sources()
  await west.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources, Meta: { 'isthmus-audit': 'true' } })
  t.match((await cli(`why ${web} api GET /v1`)).stdout, '\ndeny: ')
})

await t.test('handwritten rules survive the expiry, and writes of the entry after it', async t => {
  const Permissions = [
    { Action: 'deny', HTTP: { PathPrefix: '/v1/admin' } },
    { Action: 'allow', HTTP: { PathExact: '/v1/*', Header: [{ Name: 'authorization', Exact: 'key' }] } },
  ]
  await scene.intentions('api', [
    { Name: 'web', Peer: eastName, Permissions, Description: 'contract 7', ExpiresAt: '2999-01-01T00:00:00Z' },
  ])
  const before = await sources()
  t.equal((await row()).Paths, undefined, 'paths and methods do not express them')
  await expire()
  // As Consul's tools and the web UI write an entry back.
  for (const more of [{}, { ExpiresAt: '' }]) await scene.intentions('api', [{ ...(await sources())[0], ...more }])
  t.match(await cli(`share api --with ${web} --path /v1 --for 30d`), { code: 1, stderr: /would remove restrictions/ })
  await cli(`share api --with ${web} --for 30d`)
  t.strictSame(withoutExpiry(await sources()), withoutExpiry(before))
})

/** Stores what earlier releases stored at an expiry: only a description. */
async function expireAsEarlier(terms: string): Promise<void> {
  const [{ ExpiresAt, Limits } = {}] = await sources()
  const Description = `expired at ${String(ExpiresAt)} (${terms})`
  await scene.intentions('api', [{ Name: 'web', Peer: eastName, Action: 'deny', ExpiresAt: '', Limits, Description }])
}

await t.test('a share that an earlier release has expired gets its terms from the audit log', async t => {
  await cli(`share api --with ${web} --path /v2 --method GET --rate 5/s --for 1h --replace`)
  const before = await sources()
  for (const when of ['at first', 'and when the same denial returns, as in a restore']) {
    await scene.intentions('api', before)
    await expireAsEarlier('GET /v2, GET /v2/*; 5/s')
    await until('the terms are known', async () => (await row()).Paths)
    await cli(`share api --with ${web} --for 30d`)
    t.strictSame(withoutExpiry(await sources()), withoutExpiry(before), when)
  }
})

await t.test('a renewal is refused if the terms are lost, with a command that works', async t => {
  const Permissions = [{ Action: 'allow', HTTP: { Header: [{ Name: 'authorization', Exact: 'key' }] } }]
  await scene.intentions('api', [{ Name: 'web', Peer: eastName, Permissions }])
  await expireAsEarlier('(by header); 5/s')
  // A start searches the audit log, which hides the value of the header.
  await west.restartAgent()
  const { code, stderr } = await withAddress(`share api --with ${web} --for 30d`)
  t.equal(code, 1)
  await paste(`${stderr.trim()} --path /v3`, /no longer stored/)
  t.has(await row(), { Access: '/v3, /v3/*', Exported: true })
})

await t.test('a renewal does not lift a denial, and check advises none', async t => {
  await expire()
  await scene.intentions('api', [{ Name: 'web', Peer: eastName, Action: 'deny' }])
  t.match(await cli(`share api --with ${web} --for 30d`), { code: 1, stderr: /also denied/ })
  await paste((await withAddress('check')).stdout, /to remove it/)
  t.equal((await row()).Access, 'denied')
})

await t.test('check names an expired share of all services', async t => {
  await cli(`share * --with ${web} --for 1h`)
  await expire('*')
  await paste((await withAddress('check')).stdout, /to renew it/)
  t.equal((await row('*')).Access, 'all')
})

await t.test('an export that is written twice is listed once', async t => {
  await scene.export(['maps', 'maps'])
  t.equal((await cli('share maps')).stdout.match(/^maps /gm)?.length, 1)
})
