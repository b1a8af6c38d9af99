// A share is edited and renewed in the browser, and real calls follow.
import { createServer } from 'node:http'
import t from 'tap'
import type { ShareRow } from '../../src/wire/shares.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, until } from '../support/processes.ts'
import { dialogOf, field, inspect, newProfile, press, save, seen, skip, startBrowser, uiUrl } from './browser.ts'
import { startMeshScene } from './mesh-scene.ts'

t.setTimeout(900_000)

t.test('an import is added and withdrawn beside the terms of the peer', { skip }, async t => {
  const [browser, { east, west, toWest }] = await Promise.all([startBrowser(), startMeshScene(end => t.teardown(end))])
  t.teardown(() => browser.close())
  const token = (await west.api('POST', '/v1/peering/token', { PeerName: 'east' })).json as object
  await east.api('POST', '/v1/peering/establish', { PeerName: 'west', ...token })
  await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await west.api('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: ['web@east'], Paths: ['/v1'] })
  const answers = (status: number) => until(`calls get ${status}`, async () => (await call(toWest, '/v1')).status === status)
  await answers(200)
  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(east.ports.http, 'peer?name=west'))
  await seen(page, '/v1, /v1/*')
  await press(page, 'Import api@west for web')
  faults.push(...(await inspect(page, 'imports-1-form')))
  await press(dialogOf(page), 'Preview')
  await save(page)
  await press(page, 'Unimport api@west for web')
  await save(page)
  await seen(page, 'Not imported')
  await answers(403)
  faults.push(...(await inspect(page, 'imports-2-withdrawn')))
  const AllPeers = [{ Name: 'api', Callers: ['web'], AllowedOrigins: ['https://app.example'] }]
  await east.api('PUT', '/v1/config', { Kind: 'imported-services', Name: '*', AllPeers })
  await seen(page, 'from all peers')
  await seen(page, 'Admits web pages of https://app.example')
  await answers(200)
  await press(page, 'Unimport api@west for web')
  await save(page)
  await answers(403)
  t.same(faults, [])
})

t.test('a share is listed once, edited and renewed', { skip }, async t => {
  const [browser, { east, west, toWest }] = await Promise.all([startBrowser(), startMeshScene(end => t.teardown(end))])
  t.teardown(() => browser.close())
  const token = (await west.api('POST', '/v1/peering/token', { PeerName: 'east' })).json as object
  await east.api('POST', '/v1/peering/establish', { PeerName: 'west', ...token })
  await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const share = (terms: object) => west.api('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: ['web@east'], ...terms })
  const row = async () => ((await west.api('GET', '/v1/isthmus/shares')).json as ShareRow[])[0]!
  const status = async (path: string, method = 'GET') =>
    (await call(toWest, path, { method, timeoutMs: 5000 }).catch(() => undefined))?.status
  const passes = (path: string, method?: string) => until(`${path} passes`, async () => (await status(path, method)) === 200)
  await share({ Paths: ['/v1'], Methods: ['GET'], TTL: '1h', Limits: { RequestsPerSecond: 100, RequestsMaxBurst: 150 } })
  await passes('/v1')

  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(west.ports.http, 'peer?name=east'))
  const form = dialogOf(page)
  const previewAndSave = () => press(form, 'Preview').then(() => save(page))
  await seen(page, 'GET /v1, GET /v1/*')
  faults.push(...(await inspect(page, 'shares-1-list')))
  t.equal(await page.getByRole('row').filter({ hasText: 'GET /v1' }).count(), 1, 'the share has one row on the page')

  const { ExpiresAt } = await row()
  await press(page, 'Edit the share of api with web@east')
  t.equal(await field(form, 'Only these paths').inputValue(), '/v1', 'the form shows the present terms')
  await field(form, 'Only these paths').fill('/v2')
  await field(form, 'Only these methods').fill('')
  await field(form, 'Concurrent requests').fill('20')
  faults.push(...(await inspect(page, 'shares-2-edit')))
  await previewAndSave()
  await passes('/v2', 'POST')
  t.equal(await status('/v1'), 403, 'the former path is denied')
  const terms = { Access: '/v2, /v2/*', Limits: '100/s (burst 150), 20 concurrent', Exported: true }
  t.has(await row(), { ...terms, ExpiresAt }, 'the other terms stay')

  await share({ TTL: '1s' })
  await seen(page, /^Expired \d+ \w+ \d{4}/)
  await until('calls are refused', async () => (await status('/v2')) !== 200)
  faults.push(...(await inspect(page, 'shares-3-expired')))
  await press(page, 'Renew the share of api with web@east')
  await seen(form, /expired on \d/)
  faults.push(...(await inspect(page, 'shares-4-renew')))
  await previewAndSave()
  await passes('/v2')
  t.equal(await status('/v1'), 403, 'the renewal allows no other path')
  t.has(await row(), terms)
  t.ok(Date.parse((await row()).ExpiresAt) > Date.now() + 29 * 86_400_000, 'it lasts 30 days')

  await share({ TTL: '1s' })
  await until('it has expired', async () => (await row()).Access.startsWith('expired'))
  await page.goto(uiUrl(west.ports.http, 'intentions'))
  await page.getByText('Expired', { exact: true }).waitFor()
  await press(page, 'Edit web@east to api')
  await press(form, 'Renew the share')
  await seen(form, 'Renew share')
  await previewAndSave()
  await passes('/v2')
  t.has(await row(), terms, 'the list of intentions leads to the same renewal')

  await share({ Callers: ['*@east'] })
  await page.goto(uiUrl(west.ports.http, 'peer?name=east'))
  await press(page, 'Unshare api from web@east')
  await save(page)
  await seen(page, /Still open: \*@east may call api/)
  faults.push(...(await inspect(page, 'shares-5-still-open')))
  await press(page, 'Dismiss')
  t.equal(await page.getByText('Still open').count(), 0, 'the report of a revocation stays until it is dismissed')
  t.same(faults, [])
})

t.test('an app is shared and removed, and its port is opened and closed', { skip }, async t => {
  const [browser, { east, west }] = await Promise.all([startBrowser(), startMeshScene(end => t.teardown(end))])
  t.teardown(() => browser.close())
  const token = (await west.api('POST', '/v1/peering/token', { PeerName: 'east' })).json as object
  await east.api('POST', '/v1/peering/establish', { PeerName: 'west', ...token })
  await Promise.all([east, west].map(each => each.proxy('all', 'sidecar', '--all')))
  const [appPort, port] = (await freePorts(2)) as [number, number]
  const app = createServer((_, response) => response.end('wiki')).listen(appPort, '127.0.0.1')
  t.teardown(() => app.close().closeAllConnections())
  const { open, faults } = await newProfile(browser)

  const exporter = await open(uiUrl(west.ports.http, 'shares'))
  await press(exporter, 'Share an app')
  await field(dialogOf(exporter), 'Service').fill('wiki')
  await field(dialogOf(exporter), 'Peer').selectOption('east')
  await press(dialogOf(exporter), 'Preview')
  await seen(dialogOf(exporter), 'There is no service wiki here')
  await field(dialogOf(exporter), 'Address').fill(`localhost:${appPort}/docs`)
  await press(dialogOf(exporter), 'Preview')
  await seen(dialogOf(exporter), 'limit the share with "Only these paths"')
  await field(dialogOf(exporter), 'Address').fill(String(appPort))
  await field(dialogOf(exporter), 'Source address').fill('127.0.0.1')
  faults.push(...(await inspect(exporter, 'apps-1-form')))
  await press(dialogOf(exporter), 'Preview')
  await save(exporter)
  await seen(exporter, `http://localhost:${appPort}`)
  faults.push(...(await inspect(exporter, 'apps-2-list')))

  const importer = await open(uiUrl(east.ports.http, 'peer?name=west'))
  await press(importer, 'Open a port')
  await field(dialogOf(importer), 'Service').fill('wiki')
  await field(dialogOf(importer), 'Port').fill(String(port))
  faults.push(...(await inspect(importer, 'apps-3-port')))
  await press(dialogOf(importer), 'Preview')
  await save(importer)
  await until('the call passes', async () => (await call(port, '/')).text === 'wiki')
  await press(importer, 'Unimport wiki@west for host')
  await save(importer)
  await t.rejects(call(port, '/'), { code: 'ECONNREFUSED' }, 'the port is closed')

  await west.api('DELETE', '/v1/config/service-intentions/wiki')
  await west.api('DELETE', '/v1/config/exported-services/default')
  await exporter.bringToFront()
  await press(exporter, 'Remove wiki')
  await press(dialogOf(exporter), 'Delete')
  await seen(exporter, 'No app is shared by its address')
  t.same(faults, [])
})
