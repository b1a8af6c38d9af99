// The Why page advises on the right service, and no page cuts off what matters.
import { once } from 'node:events'
import t from 'tap'
import { InternalClient } from '../../src/api-client/internal-client.ts'
import { names } from '../../src/mesh/snapshot/resource-names.ts'
import { internalApi } from '../../src/wire/proxies/internal-api.ts'
import { namesHeaders } from '../../src/wire/snapshots/name-subscriptions.ts'
import { dialogOf, field, inspect, newProfile, press, seen, skip, startBrowser, uiUrl } from './browser.ts'
import { rootToken, startShop } from './shop-scene.ts'

t.setTimeout(900_000)

t.test('advice and long texts', { skip }, async t => {
  const [browser, { agent, port, api, register, tokenWith }] = await Promise.all([startBrowser(), startShop()])
  t.teardown(() => browser.close().finally(() => agent.close()))
  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(port))
  const visit = (address: string) => page.goto(uiUrl(port, address))
  const why = async (source: string, destination: string) =>
    JSON.stringify(await api('GET', `/v1/isthmus/why?source=${source}&destination=${destination}`))
  await press(page, 'Sign in')
  await field(page, 'Token').fill(rootToken)
  await page.keyboard.press('Enter')
  await dialogOf(page).waitFor({ state: 'hidden' })

  await t.test('after a split, the button opens the intention of the service that denies', async t => {
    await api('PUT', '/v1/config', {
      Kind: 'service-splitter',
      Name: 'ledger',
      Splits: [{ Weight: 50 }, { Weight: 50, Service: 'search' }],
    })
    await visit('why?source=payments&destination=ledger')
    await press(page, 'Edit intention for search')
    const inputs = dialogOf(page).locator('input')
    await inputs.first().waitFor()
    const values = await Promise.all((await inputs.all()).map(each => each.inputValue()))
    t.match(`${values.join(' ')} ${await dialogOf(page).innerText()}`, /payments[^]*search/, 'the form is about that call')
    await page.keyboard.press('Escape')
    t.equal(await page.getByRole('button', { name: /^Edit intention/ }).count(), 1, 'the target that allows the call is not offered')
    await api('DELETE', '/v1/config/service-splitter/ledger')
  })

  await t.test('a caller whose app is down is not told to start its sidecar', async t => {
    const check = (Type: string) =>
      api('PUT', '/v1/catalog/register', {
        Node: 'app-2',
        SkipNodeUpdate: true,
        Check: { CheckID: 'of-sidecar', Name: 'check', ServiceID: 'payments-sidecar-proxy', Status: 'critical', Type },
      })
    await check('tcp')
    t.match(await why('payments', 'ledger'), 'sidecar-down', 'a sidecar that is down is reported')
    await check('alias')
    t.notMatch(await why('payments', 'ledger'), 'sidecar-down', 'the alias of its app is not')
  })

  await t.test('an Envoy is not said to follow a drain', async t => {
    await api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'ledger', Failover: { '*': { Service: 'search' } } })
    await api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'search', Sources: [{ Name: 'payments', Action: 'allow' }] })
    await api('PUT', '/v1/isthmus/drains', { Services: ['ledger'] })
    t.match(await why('payments', 'ledger'), 'has failed over to search', 'a sidecar of isthmus follows it')
    const stream = new InternalClient({ url: agent.httpUrl, token: rootToken, node: 'app-2' }).stream(
      internalApi.snapshot('payments-sidecar-proxy'),
      answer => answer.on('error', () => {}).resume(),
      () => {},
      namesHeaders([names.allCallable]),
    )
    t.teardown(() => void stream.destroy())
    await once(stream, 'response')
    t.match(await why('payments', 'ledger'), 'resolves to ledger', 'an Envoy stays')
  })

  await t.test('the audit log has the description of a changed token', async t => {
    const { AccessorID } = await tokenWith('night-shift', 'operator = "read"')
    await visit('audit')
    await t.resolves(seen(page, `Create token ${AccessorID} (night-shift)`))
    await page.setViewportSize({ width: 390, height: 800 })
    await t.resolves(seen(page.locator('[data-title=By]'), 'Initial Management Token'), 'and a phone shows who changed it')
    t.same(await inspect(page, 'audit-token'), [], 'the page passes inspection')
  })

  await t.test('a long list shows long names whole', async t => {
    const nameOf = (i: number) => `a-customer-notification-dispatcher-eu-west-${i}`
    for (let i = 0; i < 160; i++) await register('app-9', { Service: nameOf(i) })
    await visit('services?q=customer')
    const cell = page.locator('.long td > div', { hasText: nameOf(0) })
    const isCut = (each: { scrollWidth: number; clientWidth: number; scrollHeight: number; clientHeight: number }) =>
      each.scrollWidth > each.clientWidth || each.scrollHeight > each.clientHeight + 1
    for (const width of [1360, 390]) {
      await page.setViewportSize({ width, height: 800 })
      t.notOk(await cell.evaluate(isCut), `at a width of ${width}`)
      t.equal((await page.locator('.long tbody tr[aria-rowindex]').first().boundingBox())?.height, 46, 'the row keeps its height')
    }
    t.same(await inspect(page, 'long-names'), [], 'the page passes inspection')
  })
  t.same(faults, [], 'the browser reports no fault')
})
