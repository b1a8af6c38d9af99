// The operations `import` and `unimport`, through the CLI and their routes. test/e2e/sharing/imports.test.ts has real calls.
import { once } from 'node:events'
import { createServer, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { importsPath } from '../../../../src/wire/sharing/imports.ts'
import { against } from '../../../cli/harness.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

async function startAgent(t: Test) {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const entries = () => agent.parts.tables.configEntries('imported-services').value
  return { url: agent.url, entries, run: (line: string, url = agent.url) => against(url)(line.split(' ')) }
}

/** Forwards to the agent, but refuses to change imports at their route, as 0.4.0 does. */
async function startEarlierAgent(t: Test, url: string): Promise<string> {
  const server = createServer((incoming, response) => {
    const { method, headers } = incoming
    if (incoming.url === importsPath && method !== 'GET') return void response.writeHead(405).end(`method ${method} not allowed`)
    incoming.pipe(
      request(url + incoming.url!, { method, headers }, reply => reply.pipe(response.writeHead(reply.statusCode!, reply.headers))),
    )
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

await t.test('a dry run returns its changes as lines and as fields, and stores nothing', async t => {
  const { run, entries } = await startAgent(t)
  const { Diff, Changes } = JSON.parse((await run('import api@west --for web --dry-run --format json')).stdout)
  t.equal(Diff[1], '+ imported-services/west: web may call api@west', 'the line')
  t.hasStrict(Changes[1], { Action: 'add', Kind: 'imported-services', Service: 'api', Peer: 'west', Caller: 'web' }, 'its fields')
  t.strictSame(entries(), [], 'nothing is stored')
})

await t.test('a request for several peers is refused as a whole', async t => {
  const { run, entries } = await startAgent(t)
  t.match(await run('import api@west api@east --host api.example.org'), { code: 1, stderr: /is listed for both/ }, 'one host for two peers')
  t.strictSame(entries(), [], 'nothing is imported')
  await run('import api@west api@east --for web')
  t.match(await run('unimport api@west apj@east'), { code: 1, stderr: /list no service apj/ }, 'a mistyped service')
  t.ok(mayImport(entries(), 'web', 'api', 'west'), 'nothing is withdrawn')
})

await t.test('at an agent without these routes, the CLI closes but does not open', async t => {
  const { run, entries, url } = await startAgent(t)
  const earlier = await startEarlierAgent(t, url)
  t.match(await run('import api@west --for web', earlier), { code: 1, stderr: /earlier release/ }, 'an import needs an upgrade')
  await run('import api@west --for web,host --allow-origin https://app.example')
  await run('import api@* --for web --all-peers')

  t.match(await run('import api@west --allow-origin ', earlier), { code: 0, stdout: /^- .*app\.example/ }, 'origins are removed')
  t.match(await run('unimport api@west --for wbe', earlier), { code: 1, stderr: /no such caller/ }, 'a mistyped caller is refused')
  t.equal((await run('unimport api@west --for web', earlier)).code, 0, 'unimport succeeds')
  t.notOk(mayImport(entries(), 'web', 'api', 'west'), "it ends the peer's import, and that from all peers")
  t.ok(mayImport(entries(), 'host', 'api', 'west'), 'another caller stays')
})
