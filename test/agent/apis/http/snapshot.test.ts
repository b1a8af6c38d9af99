/** The snapshot endpoint: an archive may be as large as it is, and one that is refused is answered whatever is still on its way. */
import { randomBytes } from 'node:crypto'
import http from 'node:http'
import { buffer, text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { agentWithHttp, type AgentPartsOptions } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { readArchive } from '../../../../src/agent/state/backup/archive-with-key.ts'

/** Not by fetch, which gives up an upload when the answer comes first. */
function put(url: string, body: Iterable<Buffer>): Promise<{ status: number | undefined; text: string }> {
  return new Promise((resolve, reject) => {
    const request = http.request(`${url}/v1/snapshot`, { method: 'PUT' }, response => {
      text(response).then(answer => resolve({ status: response.statusCode, text: answer }), reject)
    })
    request.on('error', reject)
    for (const piece of body) request.write(piece)
    request.end()
  })
}

t.test('an archive of any size is read, and what is none is refused in words', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  await agent.parts.kv.put('a', randomBytes(300_000))
  const archive = await buffer((await fetch(`${agent.url}/v1/snapshot`)).body!)
  await agent.parts.kv.put('a', Buffer.from('later'))
  t.same(await put(agent.url, [archive]), { status: 200, text: '' })
  t.equal(Buffer.from(agent.parts.tables.kv('a').value!.value!, 'base64').length, 300_000)
  const mebibyte = randomBytes(1024 * 1024)
  const noise = [archive.subarray(0, 1000), ...Array.from({ length: 70 }, () => mebibyte)]
  t.match(await put(agent.url, noise), { status: 500, text: /^failed to decompress snapshot: / })
  t.equal((await fetch(`${agent.url}/v1/status/leader`)).status, 200)
})

t.test('an archive that unpacks to more than the limit is refused by the name of the setting', async t => {
  const agent = await agentWithHttp({ config: { limits: { snapshot_max_unpacked_size: 100_000 } } })
  t.teardown(() => agent.close())
  const small = await buffer((await fetch(`${agent.url}/v1/snapshot`)).body!)
  await agent.parts.kv.put('a', Buffer.alloc(100_000))
  const large = await buffer((await fetch(`${agent.url}/v1/snapshot`)).body!)
  t.ok(large.length < 10_000)
  t.match(await put(agent.url, [large]), { status: 413, text: /more than 100000 bytes; .* limits\.snapshot_max_unpacked_size/ })
  t.ok(agent.parts.tables.kv('a').value, 'nothing was changed')
  t.same(await put(agent.url, [small]), { status: 200, text: '' })
})

const root = '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a'
const withAcl = (policy: string) => ({ config: { acl: { enabled: true, default_policy: policy, tokens: { initial_management: root } } } })

async function cluster(t: Test, options: AgentPartsOptions) {
  const clock = new FakeClock(Date.now())
  const agent = await agentWithHttp({ ...options, grpc: false, clock })
  t.teardown(() => agent.close())
  const ask = (path: string, body?: Buffer | string, token = root) =>
    fetch(`${agent.url}/v1/${path}`, { headers: { 'X-Consul-Token': token }, ...(body && { method: 'PUT', body }) })
  return {
    ask,
    url: agent.url,
    clock,
    rootId: () => agent.parts.ca.roots().value.activeRootId,
    save: async (query = '', token = root) => buffer((await ask(`snapshot${query}`, undefined, token)).body!),
    async problems() {
      await clock.advance(1000)
      const { Problems } = (await (await ask('isthmus/traffic')).json()) as { Problems: { Kind: string; Text: string }[] }
      return Problems.map(each => `${each.Kind}: ${each.Text}`).join('\n')
    },
  }
}

t.test('with a management token, backup and restore are complete', async t => {
  const [lost, found] = [await cluster(t, withAcl('deny')), await cluster(t, withAcl('deny'))]
  const { SecretID } = (await (await lost.ask('acl/token', '{}')).json()) as { SecretID: string }
  await lost.ask(
    'catalog/register',
    JSON.stringify({ Node: 'n', Address: '127.0.0.1', Check: { Name: 'c', Definition: { Body: 'secret' } } }),
  )
  const [complete, sealed] = [await lost.save(), await lost.save('?without-key')]
  t.equal(await lost.problems(), '')
  t.equal((await readArchive(complete)).meta['ClusterKey'], undefined)
  await found.ask('snapshot', sealed)
  t.match(await found.problems(), /^restore-partial: .* left out the CA, ACL tokens and policies, the secrets of checks/)
  await found.ask('snapshot', complete)
  t.equal(found.rootId(), lost.rootId())
  t.equal((await found.ask('acl/token/self', undefined, SecretID)).status, 200)
  t.equal((await found.ask('agent/connect/ca/leaf/web')).status, 200)
  t.equal(await found.problems(), '')
})

t.test('other callers get no secret and replace no CA, which shows as a problem', async t => {
  const [reporting, open] = [await cluster(t, withAcl('allow')), await cluster(t, {})]
  t.equal((await reporting.ask('snapshot', undefined, '')).status, 403)
  await reporting.ask('acl/mode', '{"Mode":"report"}')
  const hasCaKey = async (archive: Buffer) => (await readArchive(archive)).saved.some(({ value }) => value.includes('PRIVATE KEY'))
  for (const each of [reporting, open]) {
    t.notOk(await hasCaKey(await each.save('', '')))
    t.match(await each.problems(), /^backup-partial/)
  }
  const complete = await reporting.save()
  t.same(await hasCaKey(complete), true, 'a management token gets the CA key')
  t.same(await reporting.problems(), '', 'a complete backup clears the problem')
  await open.save('?without-key')
  await open.ask('snapshot', complete)
  t.not(open.rootId(), reporting.rootId())
  t.match(await open.problems(), /^restore-partial: .* the CA/)
  open.clock.setWallClock(Date.now() + 4 * 86_400_000)
  t.equal(await open.problems(), '')
})
