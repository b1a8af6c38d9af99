// From two clusters that do not know each other to the first call across a peer, by clicks alone; then deny it, split it, and see why.
import t from 'tap'
import { ownNow } from '../support/own-time.ts'
import { call, until } from '../support/processes.ts'
import { dialogOf, field, follow, inspect, isDeep, newProfile, press, save, seen, skip, startBrowser, uiUrl } from './browser.ts'
import { startMeshScene } from './mesh-scene.ts'
import { checkSpeed } from '../support/speed.ts'

t.setTimeout(900_000)

t.test('peering, share, intention and split are made in the browser, and the calls follow', { skip }, async t => {
  const [browser, scene] = await Promise.all([startBrowser(), startMeshScene(end => t.teardown(end))])
  t.teardown(() => browser.close())
  const { open, faults } = await newProfile(browser)
  const [east, west] = [await open(uiUrl(scene.east.ports.http)), await open(uiUrl(scene.west.ports.http))]
  const [eastForm, westForm] = [dialogOf(east), dialogOf(west)]
  const gets = (status: number) => until(`web gets ${status}`, async () => (await call(scene.toWest, '/')).status === status)
  let beganMs = ownNow()
  const look = async (page: typeof east, name: string, always = false) => {
    const fromMs = ownNow()
    if (isDeep || always) faults.push(...(await inspect(page, `story-${name}`)))
    beganMs += ownNow() - fromMs
  }
  t.equal(await west.evaluate('isSecureContext'), false)
  await look(west, '01-empty')

  await press(west, 'Invite a partner')
  await field(westForm, 'Name of the peer').fill('east')
  await press(westForm, 'Create invitation')
  await press(westForm, 'Copy')
  await look(west, '02-token')
  await press(east, 'Accept an invitation')
  await field(eastForm, 'Name of the peer').fill('west')
  await field(eastForm, 'Invitation or peering token').press('ControlOrMeta+V')
  await press(eastForm, 'Accept invitation')
  await seen(westForm, 'east is connected')
  await press(westForm, 'Go to east')
  await look(west, '03-peer')

  await press(west, 'New share')
  await field(westForm, 'Service').fill('api')
  await field(westForm, 'Caller').fill('batch@east')
  await field(westForm, 'Expires after').selectOption('30 days')
  await field(westForm, 'Requests per second').fill('100')
  await look(west, '03-share', true)
  await press(westForm, 'Preview')
  await seen(westForm, /^\+ .*batch@east .*100\/s.*; until/)
  await save(west)
  await seen(west.getByRole('table', { name: 'shares' }), 'None recorded')

  await press(west, 'New intention')
  await field(westForm, 'Called service').fill('api')
  await field(westForm, 'Caller').fill('web')
  await field(westForm, 'Per request').check()
  await field(westForm, 'GET').check()
  await field(westForm, 'Set its protocol to http').check()
  await look(west, '04-intention')
  await press(westForm, 'Preview')
  await seen(westForm, /web@east calls api GET \/$/)
  await look(west, '05-whatif', true)
  await save(west)

  await gets(200)
  await east.getByRole('table', { name: 'callers' }).locator('time').waitFor()
  await west.getByRole('table', { name: 'shares' }).locator('time').waitFor()
  scene.keepCalling(scene.toWest)
  checkSpeed(t, 'the first call is shown', ownNow() - beganMs, 120_000)
  t.equal((await call(scene.toWest, '/', { method: 'DELETE' })).status, 403, 'only GET was allowed')
  await look(east, '06-first-call', true)
  await seen(west.getByRole('table', { name: 'usage' }), 'web@east to api')
  await west.getByRole('img', { name: /^Last 5 minutes/ }).waitFor()
  await look(west, '06-usage', true)

  await press(east, 'Split traffic to api@west')
  for (const share of [0, 1]) await field(eastForm, 'Percent').nth(share).fill('50')
  await field(eastForm, 'Set its protocol to http').check()
  await look(east, '07-split')
  await press(eastForm, 'Preview')
  await save(east)
  for (const name of ['west', 'east']) await until(`${name} answers`, async () => (await call(scene.toApi, '/')).text === name)
  scene.keepCalling(scene.toApi)
  await follow(east, 'Services')
  await follow(east, 'web')
  await seen(east, 'Routed to api, api@west')
  await seen(east, /^p99 \d/)
  await look(east, '08-topology')
  await follow(east, 'Why: web to api')
  await seen(east, 'Depends on the split')
  await look(east, '09-why-split')

  await press(west, 'Edit web@east to api')
  await field(westForm, 'Deny').check()
  await press(westForm, 'Preview')
  await seen(westForm, 'Some that may currently succeed would fail')
  t.equal((await call(scene.toWest, '/')).status, 200, 'a preview changes nothing')
  await save(west)
  await gets(403)
  await follow(west, 'Overview')
  await seen(west, 'Calls denied')
  await look(west, '10-problem')
  await follow(west, 'See why')
  await west.getByRole('heading', { name: 'Denied', exact: true }).waitFor()
  const { Text } = (await scene.west.api('GET', '/v1/isthmus/why?source=web@east&destination=api')).json as { Text: string }
  t.equal(await west.locator('.verdict p').innerText(), Text, 'the reason is that of `why`')
  await look(west, '11-why-denied', true)

  // A name that is copied from a page has the effect that the page then shows.
  await scene.west.api('PUT', '/v1/config', {
    Kind: 'service-intentions',
    Name: 'api',
    Sources: [{ Name: '*', Peer: 'east', Action: 'allow' }],
  })
  await gets(200)
  await follow(west, 'Intentions')
  await press(west, 'New intention')
  await field(westForm, 'Caller').fill('web@east ')
  await field(westForm, 'Called service').fill(' api')
  await field(westForm, 'Deny').check()
  await press(westForm, 'Preview')
  await seen(westForm, 'Some that may currently succeed would fail')
  await save(west)
  await gets(403)

  await west.goto(uiUrl(scene.west.ports.http, 'peer?name=east'))
  await press(west, 'New share')
  await field(westForm, 'Service').fill('api')
  await field(westForm, 'Caller').fill('web')
  await field(westForm, 'Only these methods').fill('get')
  await press(westForm, 'Preview')
  await save(west)
  await gets(200)
  await press(west, 'Unshare api from web@east')
  await save(west)
  await gets(403)
  await follow(west, 'Audit log')
  await west.getByRole('button', { name: 'Update service-intentions api' }).first().click()
  await seen(westForm, 'DELETE /v1/isthmus/shares')
  await look(west, '12-audit', true)
  t.same(faults, [])
})
