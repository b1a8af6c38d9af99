// A guest is created, renewed and deleted in the browser, and real calls follow.
import t from 'tap'
import { domain, startGuestScene } from '../support/scenes/guest-scene.ts'
import { dayMs, issue } from '../support/partner-pki.ts'
import { until } from '../support/processes.ts'
import { dialogOf, field, follow, inspect, newProfile, press, save, seen, skip, startBrowser, uiSettings, uiUrl } from './browser.ts'

t.setTimeout(900_000)

t.test('a guest has a page with its certificates, URLs and refusals', { skip }, async t => {
  const [browser, scene] = await Promise.all([startBrowser(), startGuestScene([], uiSettings)])
  t.teardown(() => Promise.all([browser.close(), scene.stop()]))
  const [old, renewed] = [issue('old', { notAfterMs: Date.now() + 10.5 * dayMs }), issue('renewed')]
  const answers = (as: typeof old, status: number) =>
    until(`${as.subject} gets ${status}`, async () => (await scene.call('api--acme', as)).status === status)
  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(scene.west.ports.http, 'peers'))
  const enter = async (pem: string) => {
    await field(page, 'Caller').fill('billing')
    await field(page, 'Certificate').fill(pem)
  }
  await press(page, 'Create a guest')
  await field(page, 'Name of the guest').fill('acme')
  await field(page, 'Domain for all guests').fill(domain)
  await enter(old.cert)
  faults.push(...(await inspect(page, 'guests-1-form')))
  await save(page)
  await press(page, 'New share')
  await field(dialogOf(page), 'Service').fill('api')
  await press(page, 'Preview')
  await seen(dialogOf(page), /^\+ .*billing@acme/)
  await save(page)
  await seen(page, `https://api--acme.${domain}:${scene.port}`)
  await seen(page, /expires in 10d/)
  await seen(page, 'Its last successful call: None recorded')
  await answers(old, 200)
  await seen(page, /Its last successful call: \d/)
  await press(page, 'Instructions')
  t.match(await dialogOf(page).getByRole('textbox').inputValue(), /BEGIN CERTIFICATE.*curl .*api--acme/s, 'the text has the CA and a call')
  faults.push(...(await inspect(page, 'guests-1-instructions')))
  await page.keyboard.press('Escape')

  await press(page, 'Add a certificate')
  await enter(renewed.cert)
  await save(page)
  await seen(page, 'pinned CN=renewed')
  await answers(renewed, 200)
  await page.getByRole('button', { name: 'Remove pinned CN=old' }).click()
  await press(dialogOf(page), 'Remove')
  await answers(old, 403)
  await seen(page, /Clients of the guest acme were refused/)
  t.notMatch(await page.locator('main').innerText(), /stream|import|token/i, 'the page has no details of a stream')
  faults.push(...(await inspect(page, 'guests-2-page')))

  await follow(page, 'Partners')
  await seen(page.getByRole('table'), 'Guest')
  faults.push(...(await inspect(page, 'guests-3-list')))
  await follow(page, 'acme')
  await press(page, 'Offboard')
  await press(dialogOf(page), 'Offboard')
  await seen(page, 'No partners yet')
  await answers(renewed, 403)
  t.same(faults, [])
})
