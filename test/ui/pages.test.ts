// The pages and forms in a real Chromium, in a cluster with ACLs.
import { once } from 'node:events'
import { createServer, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Page } from 'playwright-core'
import t from 'tap'
import { against } from '../cli/harness.ts'
import { dialogOf, field, follow, inspect, newProfile, plainHost, press, save, seen, skip, startBrowser, uiUrl } from './browser.ts'
import { hostile, hostileShown, rootToken, startShop } from './shop-scene.ts'

t.setTimeout(900_000)

/** The address of each page, and a text that it shows. */
const pages = {
  overview: ['', hostileShown],
  services: ['services', hostileShown],
  mesh: ['mesh', 'Peer west'],
  audit: ['audit', 'Create service-intentions payments'],
  topology: ['service?name=payments', 'fraud@west'],
  instances: ['service?name=catalog&tab=Instances', 'app-2'],
  routing: ['service?name=catalog&tab=Routing', 'GET /search*'],
  nodes: ['nodes', 'app-1'],
  node: ['node?name=app-2', hostileShown],
  peers: ['peers', 'Invited'],
  shares: ['shares', 'Shared with partners'],
  intentions: ['intentions', hostileShown],
  config: ['config', 'service-router'],
  keys: ['kv?prefix=shop/', hostileShown],
  key: [`key?name=shop/${encodeURIComponent(hostile)}`, 'bytes'],
  tokens: ['access', 'Anonymous Token'],
  policies: ['access?tab=Policies', 'builtin/global-read-only'],
} as const

async function signIn(page: Page, secret: string): Promise<void> {
  await press(page, 'Sign in')
  await field(page, 'Token').fill(secret)
  await page.keyboard.press('Enter')
}

t.test('the web UI', { skip }, async t => {
  const [browser, { agent, port, api, tokenWith }] = await Promise.all([startBrowser(), startShop()])
  t.teardown(() => browser.close().finally(() => agent.close()))
  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(port, 'peers'))
  const form = dialogOf(page)
  const visit = (address: string) => page.goto(uiUrl(port, address))
  const previewAndSave = () => press(form, 'Preview').then(() => save(page))
  const entry = async (path: string) => ({ ...(await api('GET', `/v1/config/${path}`)), ModifyIndex: 0 })
  /** The entry with one text of its JSON replaced. */
  const edited = (before: unknown, from: string, to: string): unknown => JSON.parse(JSON.stringify(before).replace(from, to))

  await t.test('refuses a wrong token, and shows data after signing in', async t => {
    await seen(page, 'No access')
    await signIn(page, 'wrong')
    await seen(form, 'ACL not found')
    t.same(await inspect(page, 'sign-in'), [])
    await page.keyboard.press('Escape')
    await signIn(page, rootToken)
    await seen(page, 'Invited')
  })

  await t.test('the link of `isthmus ui` signs in once', async t => {
    const link = (await against(`http://127.0.0.1:${port}`)(['ui', '--token', rootToken])).stdout.trim()
    const other = await newProfile(browser)
    t.teardown(() => other.context.close())
    const tab = await other.open(link)
    await seen(tab, 'Invited')
    t.notMatch(tab.url(), 'sign-in', 'the secret leaves the address')
    const sessions = async () => JSON.stringify(await api('GET', '/v1/acl/tokens')).split('(web UI)').length - 1
    t.equal(await sessions(), 1, 'the session has replaced the token of the link')
    await Promise.all([tab.waitForResponse('**/sign-out'), press(tab, 'Sign out')])
    t.equal(await sessions(), 0, 'signing out deletes the token of the session')
    await tab.goto(link)
    await t.resolves(seen(dialogOf(tab), 'This link does not work'), 'a second use is refused')
  })

  await t.test('each page is accessible, and shows markup and direction marks as text', async t => {
    for (const [name, [address, text]] of Object.entries(pages)) {
      await visit(address)
      await seen(page, text)
      t.same(await inspect(page, name), [], name)
      t.same(await page.evaluate(String.raw`[document.images.length, /\u202E/.test(document.documentElement.textContent)]`), [0, false])
    }
    await visit('services')
    await follow(page, hostileShown)
    await follow(page, 'Instances')
    await press(page, hostileShown)
    await seen(form, `note = ${hostileShown}`)
    await visit(`why?source=web&destination=ledger&method=${encodeURIComponent(hostile)}`)
    await seen(page.getByRole('alert'), /<img src=x.*‹U\+202E›txt.exe" is not an HTTP method/)
  })

  await t.test('the editor removes a kept setting that the user deletes', async t => {
    const plain = { Kind: 'service-defaults', Name: 'broker' }
    await api('PUT', '/v1/config', { ...plain, Meta: { 'isthmus-source-address': 'host' } })
    await visit('config')
    await press(page, 'Edit service-defaults broker')
    await field(form, 'Entry as JSON').fill(JSON.stringify(plain))
    await press(form, 'Preview')
    await seen(form, 'removes the source address')
    await save(page)
    t.notMatch(JSON.stringify(await entry('service-defaults/broker')), 'isthmus-source-address')
    await api('DELETE', '/v1/config/service-defaults/broker')
  })

  await t.test('forms keep the members that they do not show', async t => {
    const intentions = await entry('service-intentions/payments')
    await visit('intentions')
    await press(page, 'Edit checkout to payments')
    await press(form, 'Add JWT provider')
    await field(form, 'Provider').fill('login')
    t.same(await inspect(page, 'permissions'), [])
    await previewAndSave()
    t.same(await entry('service-intentions/payments'), edited(intentions, '"HTTP"', '"JWT":{"Providers":[{"Name":"login"}]},"HTTP"'))

    const splitter = await entry('service-splitter/catalog')
    await visit('service?name=catalog')
    await press(page, 'Split traffic')
    await field(form, 'Percent').first().fill('80')
    await field(form, 'Percent').last().fill('20')
    await previewAndSave()
    t.same(await entry('service-splitter/catalog'), edited(edited(splitter, 't":90', 't":80'), 't":10', 't":20'))

    const shared = await entry('service-intentions/payments')
    const exported = await entry('exported-services/default')
    await visit('service?name=payments&tab=Exports')
    await press(page, 'Unshare payments from billing@west')
    await save(page)
    t.same(await entry('exported-services/default'), edited(exported, '{"Peer":"west"},', ''))
    t.notMatch(JSON.stringify(await entry('service-intentions/payments')), 'billing')
    await api('DELETE', '/v1/isthmus/shares', { Services: ['payments'], Callers: ['billing@west'], Lift: true })
    await api('PUT', '/v1/config', shared)

    const mesh = await entry('mesh/mesh')
    await visit('config')
    await press(page, 'Edit mesh mesh')
    await previewAndSave()
    t.same(await entry('mesh/mesh'), mesh)
  })

  await t.test('a form reads the name of a peer in a name, or refuses it', async t => {
    const tried = async (caller: string, called: string, text: string) => {
      await field(form, 'Caller').fill(caller)
      await field(form, 'Called service').fill(called)
      await press(form, 'Preview')
      await seen(form, text)
    }
    await visit('intentions')
    await press(page, 'New intention')
    await tried('web@wset', 'search', 'There is no peer wset')
    await tried('web', 'fraud@west', 'fraud@west is a service of a peer')
    await tried('billing@west', 'payments', 'has an intention for this service already')
    await tried('web', 'search\u200B', 'has an invisible character')
    await tried('wbe', 'search', 'No service "wbe" is registered')
    await press(form, 'Back')
    await tried('peer:west/web', '..', 'What would change')
    await save(page)
    await api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'search', Sources: [{ Name: 'web@west', Action: 'deny' }] })
    await seen(page.getByRole('row').filter({ hasText: '"web@west"' }), 'does not apply to a peer')
    for (const called of ['..', 'search']) {
      await press(page, `Edit web@west to ${called}`)
      t.equal(await field(form, 'Cluster of the caller').inputValue(), called === '..' ? 'west' : '')
      await press(form, 'Delete')
      await save(page)
    }
    t.same(
      (await api<{ Name: string }[]>('GET', '/v1/config/service-intentions')).map(each => each.Name),
      ['ledger', 'payments'],
    )
    await visit('service?name=search')
    await press(page, 'Split traffic')
    await field(form, 'Service').last().fill('fraud@west')
    await press(form, 'Preview')
    await seen(form.locator('pre'), /"Peer": "west",[+\s]+"Service": "fraud"/)
    await press(form, 'Cancel')
  })

  await t.test('the form of a token shows its roles and node identities', async () => {
    const { ID } = await api<{ ID: string }>('PUT', '/v1/acl/role', { Name: 'deployer' })
    await api('PUT', '/v1/acl/token', { Description: 'CI', Roles: [{ ID }], NodeIdentities: [{ NodeName: 'app-1', Datacenter: 'shop' }] })
    await visit('access')
    await press(page, 'CI')
    for (const text of ['deployer', 'app-1']) await seen(form, text)
    faults.push(...(await inspect(page, 'token')))
    await press(form, 'Cancel')
  })

  await t.test('behind a reverse proxy with a prefix, pages read and write, and name the permission that a list needs', async t => {
    let isBroken = false
    const proxy = createServer((incoming, response) => {
      const { method, headers, url = '' } = incoming
      if (isBroken || !url.startsWith('/mesh/')) return void response.writeHead(502, { 'Content-Type': 'text/html' }).end('<h1>No</h1>')
      const passed = request({ host: '127.0.0.1', port, method, headers, path: url.slice('/mesh'.length) }, answer =>
        answer.pipe(response.writeHead(answer.statusCode!, answer.headers)),
      )
      incoming.pipe(passed).on('error', () => response.destroy())
      response.on('close', () => passed.destroy())
    }).listen(0, '127.0.0.1')
    t.teardown(() => proxy.close().closeAllConnections())
    await once(proxy, 'listening')
    const { SecretID } = await tokenWith('mine', 'key_prefix "mine" { policy = "write" }')
    const behind = await open(`http://${plainHost}:${(proxy.address() as AddressInfo).port}/mesh/#/kv`)
    await signIn(behind, SecretID)
    for (const text of ['Sign out', 'No visible keys', 'key:read']) await seen(behind, text)
    await press(behind, 'New key')
    await field(dialogOf(behind), 'Key').fill('mine')
    await save(behind)
    await seen(behind, '0 bytes')
    isBroken = true
    await follow(behind, 'Nodes')
    await seen(behind, 'A reverse proxy answered /mesh/v1/internal/isthmus/views with a page of its own (status 502)')
    await behind.close()
  })

  await t.test('an entry that changed after the preview is not overwritten', async t => {
    await visit('intentions')
    await press(page, 'Edit payments to ledger')
    await press(form, 'Delete')
    await seen(form, 'What would change')
    await api('PUT', '/v1/connect/intentions/exact?source=audit&destination=ledger', { Action: 'allow' })
    await t.rejects(save(page), /was changed in the meantime/)
    await press(form, 'Back')
    await press(form, 'Delete')
    await save(page)
    t.match(await entry('service-intentions/ledger'), { Sources: [{ Name: 'audit' }] })
  })

  await t.test('a key keeps its flags and line ends, may have any name, and is not overwritten after a change', async t => {
    const write = async (text: string, meanwhile?: () => Promise<unknown>) => {
      await press(page, 'Edit')
      await field(form, 'Value').fill(text)
      await meanwhile?.()
      await save(page)
      await seen(page.locator('pre'), text)
    }
    await api('PUT', '/v1/kv/dos?flags=42', 'a\r\nb')
    await visit('key?name=dos')
    await write('a\nc')
    t.match(await api('GET', '/v1/kv/dos'), [{ Flags: 42, Value: btoa('a\r\nc') }])
    await t.rejects(
      write('mine', () => api('PUT', '/v1/kv/dos', 'theirs')),
      /also changed in the meantime/,
    )
    await visit(pages.key[0])
    await seen(page, hostileShown)
    await write('größer')
  })

  await t.test('is used with the keyboard: a dialog takes the focus and gives it back', async t => {
    const focused = () => page.evaluate('(document.activeElement.labels?.[0] ?? document.activeElement).textContent')
    // The report of an earlier change would be the first stop. It has stayed, because no proxy has confirmed that change.
    await press(page, 'Dismiss')
    await page.getByRole('link', { name: 'Intentions' }).press('Enter')
    await seen(page, 'New intention')
    for (const key of ['Tab', 'Enter']) await page.keyboard.press(key)
    await form.waitFor()
    t.equal(await focused(), 'Caller')
    await page.keyboard.press('Escape')
    t.equal(await focused(), 'New intention')
  })

  await t.test('a new token sees what its new policy allows, and nothing once it is deleted', async t => {
    await visit('access?tab=Policies')
    await press(page, 'New policy')
    await field(form, 'Name').fill('ledger')
    await field(form, 'Rules').fill('service "ledger" { policy = "read" } node_prefix "" { policy = "read" }')
    await save(page)
    await follow(page, 'Tokens')
    await press(page, 'New token')
    await field(form, 'ledger').check()
    await press(form, 'Create token')
    const secret = await field(form, 'Secret').inputValue()
    await press(form, 'Close')
    await press(page, 'No description')
    await field(form, 'Description').fill('Reader')
    await save(page)
    await visit('services')
    await press(page, 'Sign out')
    await signIn(page, secret)
    await seen(page, '1 in all')
    const { AccessorID } = await api<{ AccessorID: string }>('GET', '/v1/acl/token/self', undefined, secret)
    await api('DELETE', `/v1/acl/token/${AccessorID}`)
    await seen(page, 'The agent refuses this token')
    t.equal(await page.getByRole('row').count(), 0)
  })

  t.same(faults, [])
})
