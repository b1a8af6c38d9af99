// The live connection: many tabs, an agent that joined a cluster, HTTPS, a restart, and a browser without shared workers.
import { randomBytes } from 'node:crypto'
import type { Socket } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { silentLogger, startAgent } from '../../src/index.ts'
import { freePorts } from '../support/free-ports.ts'
import { ClusterProcess } from '../support/processes.ts'
import { startRelay } from '../support/network/relay.ts'
import { dialogOf, field, follow, newProfile, press, save, seen, skip, startBrowser, uiSettings, uiUrl } from './browser.ts'

t.setTimeout(900_000)

/** More than the six connections that a browser opens to one host. */
const tabCount = process.env['ISTHMUS_DEEP'] === '1' ? 10 : 7

t.test('pages of a client agent', { skip }, async t => {
  const encrypt = randomBytes(32).toString('base64')
  const [browser, server] = await Promise.all([startBrowser(), ClusterProcess.startInsecure('dc1', { server: true, encrypt })])
  t.teardown(() => browser.close().finally(() => server.stop()))
  const [http, https] = (await freePorts(2)) as [number, number]
  const flags = {
    ...uiSettings,
    server: false,
    encrypt,
    node_name: 'host',
    bind_addr: '127.0.0.2',
    retry_join: [`127.0.0.1:${server.ports.server}`],
    ports: { http, https, dns: -1 },
    data_dir: join(server.directory, 'host'),
  }
  const startClient = () => startAgent({ env: {}, flags }, { logger: silentLogger() })
  let client = await startClient()
  t.teardown(() => client.close())

  await t.test(`${tabCount} tabs with different pages stay live, and each can write`, async t => {
    const { open, faults, context } = await newProfile(browser)
    const tabs = await Promise.all(Array.from({ length: tabCount }, (_, i) => open(uiUrl(http, `key?name=tab/${i}`))))
    for (const tab of tabs) await seen(tab, 'No such key')
    await Promise.all(
      tabs.map(async (tab, i) => {
        await server.api('PUT', `/v1/kv/tab/${i}`, 'from outside')
        await seen(tab, 'from outside')
      }),
    )
    for (const [i, tab] of tabs.entries()) {
      await press(tab, 'Edit')
      await field(dialogOf(tab), 'Value').fill(`from tab ${i}`)
      await save(tab)
      await seen(tab.locator('pre'), `from tab ${i}`)
    }
    await Promise.all(tabs.slice(0, -1).map(tab => tab.close()))
    await server.api('PUT', `/v1/kv/tab/${tabCount - 1}`, 'the last tab')
    await seen(tabs.at(-1)!, 'the last tab')
    t.same(faults, [])
    await context.close()
  })

  await t.test('with and without a shared worker, a page says that its agent is away, and catches up', async t => {
    const { open, faults, context } = await newProfile(browser)
    const pages = [await open(uiUrl(http, 'kv'))]
    await context.addInitScript('delete window.SharedWorker')
    pages.push(await open(uiUrl(http, 'kv')))
    for (const page of pages) await seen(page, 'tab/')
    await client.close()
    for (const page of pages) await seen(page, 'Not live since')
    await server.api('PUT', '/v1/kv/meanwhile', '')
    client = await startClient()
    for (const page of pages) await seen(page, 'meanwhile')
    await t.resolves(pages[0]!.getByRole('alert').first().waitFor({ state: 'detached' }), 'the outage notice is gone')
    t.same(faults, [], 'the browser reports no fault')
    await context.close()
  })

  // The certificate is one of the cluster's own CA. No flag makes the browser trust it, so the test clicks through the warning as a user does.
  await t.test('over HTTPS with an accepted certificate warning, a page stays live on new connections, and after an outage', async t => {
    const { context } = await newProfile(browser)
    const relay = await startRelay(t, https)
    const sockets: Socket[] = []
    let isDown = false
    relay.server.on('connection', socket => (isDown ? socket.destroy() : sockets.push(socket)))
    const cut = () => sockets.splice(0).forEach(socket => socket.destroy())
    const page = await context.newPage()
    await t.rejects(page.goto(`https://127.0.0.1:${relay.port}/ui/#/kv`), /ERR_CERT_AUTHORITY_INVALID/)
    await page.locator('#details-button').click()
    await page.locator('#proceed-link').click()
    await page.getByText('Live', { exact: true }).waitFor()
    cut()
    await server.api('PUT', '/v1/kv/later', '')
    await seen(page, 'later')
    isDown = true
    cut()
    await seen(page, 'the browser may not trust its current certificate')
    isDown = false
    await follow(page, 'Nodes')
    await seen(page, '127.0.0.2')
    await context.close()
  })
})
