// A sameness group is created in the browser, and its exports and intentions are edited beside those of a local caller.
import t from 'tap'
import { silentLogger, startAgent } from '../../src/index.ts'
import { api } from '../agent/client/partition-scene.ts'
import { eventually } from '../support/until.ts'
import { dialogOf, field, inspect, newProfile, press, save, seen, skip, startBrowser, uiSettings, uiUrl } from './browser.ts'

t.setTimeout(300_000)

t.test('a group is written, exported to and allowed', { skip }, async t => {
  const settings = { ...uiSettings, ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 } }
  const [browser, agent] = await Promise.all([startBrowser(), startAgent({ dev: true, env: {}, settings }, { logger: silentLogger() })])
  t.teardown(() => Promise.all([browser.close(), agent.close()]))
  const Members = [{ Peer: 'west' }, { Peer: 'north' }]
  for (const { Peer } of Members) await api(agent, 'POST /v1/peering/token', { PeerName: Peer })
  await api(agent, 'PUT /v1/agent/service/register', { Name: 'api' })
  await api(agent, 'PUT /v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action: 'allow' }] })
  const port = Number(new URL(agent.httpUrl).port)
  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(port, 'config'))
  const dialog = dialogOf(page)
  const previewAndSave = () => press(dialog, 'Preview').then(() => save(page))

  await press(page, 'New entry')
  await field(dialog, 'Template').selectOption('sameness-group')
  await field(dialog, 'Entry as JSON').fill(JSON.stringify({ Kind: 'sameness-group', Name: 'regions', DefaultForFailover: true, Members }))
  await previewAndSave()

  await page.goto(uiUrl(port, 'service?name=api&tab=Routing'))
  await seen(page, /^Choice 3 for api/)
  faults.push(...(await inspect(page, 'groups-0-routing')))

  await page.goto(uiUrl(port, 'service?name=api&tab=Exports'))
  await press(page, 'New export')
  await field(dialog, 'Sameness group').selectOption('regions')
  await previewAndSave()
  await seen(page, 'Sameness group regions')
  faults.push(...(await inspect(page, 'groups-1-exports')))

  await page.goto(uiUrl(port, 'intentions'))
  await press(page, 'New intention')
  await field(dialog, 'Caller').fill('web')
  await field(dialog, 'Sameness group of the caller').selectOption('regions')
  await field(dialog, 'Called service').fill('api')
  faults.push(...(await inspect(page, 'groups-2-form')))
  await previewAndSave()
  await seen(page, 'web in group regions')
  faults.push(...(await inspect(page, 'groups-3-intentions')))

  await page.goto(uiUrl(port, 'shares'))
  await seen(page, 'web@west in group regions')
  faults.push(...(await inspect(page, 'groups-4-shares')))
  await press(page, 'Unshare api from web@north')
  await save(page)
  await press(page, 'Edit web@west in group regions to api')
  await field(dialog, 'Deny').check()
  await previewAndSave()
  const { Sources } = await api<{ Sources: Record<string, string>[] }>(agent, 'GET /v1/config/service-intentions/api')
  const written = Sources.map(({ Name, Peer, SamenessGroup, Action }) => `${Name} ${Peer ?? SamenessGroup ?? 'local'} ${Action}`)
  t.same(
    written.sort(),
    ['web local allow', 'web regions deny'],
    "Unshare changes no source, the caller leads to the group's source, and the local source is unchanged",
  )

  const ExpiresAt = new Date().toISOString()
  const expiring = { Name: 'job', SamenessGroup: 'regions', Action: 'allow', ExpiresAt }
  await api(agent, 'PUT /v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [expiring] })
  await eventually(async () => JSON.stringify(await api(agent, 'GET /v1/config/service-intentions/api')).includes('"deny"'))
  await page.goto(uiUrl(port, 'intentions'))
  await seen(page, 'Expired')
  t.same(faults, [])
})
