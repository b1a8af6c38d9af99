// Where the files of the web UI are served, to whom, and how large they are.
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { viewsPath } from '../../../../../src/wire/views/ui-views.ts'
import { agentWithHttp } from '../../../../support/scenes/agent-parts.ts'
import { call, cliPath, ClusterProcess } from '../../../../support/processes.ts'

async function agentWith(t: Test, config: Record<string, unknown>, dev = false) {
  const agent = await agentWithHttp({ config, dev })
  t.teardown(() => agent.close())
  return (path: string, headers = {}) => call(Number(new URL(agent.url).port), path, { headers })
}

t.test('the UI is off unless it is enabled, or the agent runs with --dev', async t => {
  t.match(await (await agentWith(t, {}))('/ui/'), { status: 404, text: /set ui_config.enabled=true[^]*isthmus agent --ui/ })
  t.match(await (await agentWith(t, { ui_config: { enabled: false } }, true))('/ui/'), { status: 404 })
  t.match(await (await agentWith(t, {}, true))('/ui/'), { status: 200 })
  t.match(await (await agentWith(t, { ui: true, ui_content_path: 'a/b' }))('/a/b/'), { status: 200 })
})

t.test('the bundled program finds the files that it serves', async t => {
  const cluster = await ClusterProcess.startInsecure('east', { ui_config: { enabled: true } })
  t.teardown(() => cluster.stop())
  t.match(await call(cluster.ports.http, '/ui/'), { status: 200, text: /<!doctype html>/i })
})

t.test('the page has a strict policy, and links of other sites may lead to it, but not to data', async t => {
  const get = await agentWith(t, { ui_config: { enabled: true, content_path: '/mesh/' } })
  const foreign = { 'Sec-Fetch-Site': 'cross-site' }
  const page = await get('/mesh/', foreign)
  t.match(page.headers['content-security-policy'], /^default-src 'none'; script-src 'self';.*frame-ancestors 'none'/)
  for (const [name] of page.text.matchAll(/[\w-]+\.(?:js|css|svg)/g))
    t.match(await get(`/mesh/${name}`), { status: 200, headers: { 'cache-control': /immutable/ } }, name)
  for (const path of ['/', '/mesh', '/mesh/dc1/services', '/mesh/../v1/agent/self']) {
    const { status, headers } = await get(path, foreign)
    t.same([status, new URL(String(headers.location), `http://agent${path}`).pathname], [302, '/mesh/'], path)
  }
  t.equal((await get('/mesh/../isthmus.js')).status, 404)
  t.equal((await get(`${viewsPath}?view=:services`, foreign)).status, 403)
  t.equal((await get('/mesh/', { Host: 'unknown.test' })).status, 403)
})

t.test('block_endpoints also blocks the views with the same data, and the page is told', async t => {
  const get = await agentWith(t, { ui: true, http_config: { block_endpoints: ['/v1/kv/secret'] } })
  t.equal((await get(`${viewsPath}?view=:services&view=:key%3Fname=secret`)).status, 403)
  t.equal((await get(`${viewsPath}?view=:services`)).status, 200)
  t.match((await get('/ui/')).text, 'data-blocked="keys key"')
})

t.test('all files together have less than 250 KiB as they are sent', t => {
  const folder = join(cliPath, '..', 'ui')
  const kib = readdirSync(folder).reduce((sum, name) => sum + statSync(join(folder, name)).size, 0) / 1024
  t.ok(kib < 250, `${kib.toFixed(0)} KiB`)
  t.end()
})
