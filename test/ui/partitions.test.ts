// The web UI in admin partitions: the chooser, tabs that show different ones, and forms that name another one.
import type { Page } from 'playwright-core'
import t from 'tap'
import { twoTeams } from '../support/scenes/two-teams.ts'
import { dialogOf, field, follow, inspect, newProfile, press, save, seen, skip, startBrowser, uiSettings, uiUrl } from './browser.ts'

t.setTimeout(300_000)

async function signIn(page: Page, token: string): Promise<void> {
  await page.getByRole('button', { name: 'Use a token' }).first().click()
  await field(dialogOf(page), 'Token').fill(token)
  await press(dialogOf(page), 'Sign in')
  await seen(page, 'Signed in')
}

async function previewAndSave(page: Page): Promise<void> {
  await press(dialogOf(page), 'Preview')
  await save(page)
}

t.test('partitions', { skip }, async t => {
  const [browser, { port, root, a, b, ask, register }] = await Promise.all([startBrowser(), twoTeams(t, uiSettings)])
  t.teardown(() => browser.close())
  await register(a, 'api')
  await register(b, 'web', { Upstreams: [{ DestinationName: 'api', DestinationPartition: 'team-a', LocalBindPort: 5001 }] })
  for (const [token, value] of [
    [a, 'of team a'],
    [b, 'of team b'],
  ] as const)
    await ask(token, '/v1/kv/owner', value)
  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(port, 'kv'))

  await t.test('links keep the chosen partition, and two tabs with one token do not mix theirs', async t => {
    await signIn(page, root)
    await field(page, 'Partition').selectOption('team-a')
    await follow(page, 'owner')
    await seen(page, 'of team a')
    const other = await open(uiUrl(port, 'key?name=owner&partition=team-b'))
    await seen(other, 'of team b')
    await press(other, 'Edit')
    await field(dialogOf(other), 'Value').fill('changed in b')
    await save(other)
    await seen(other.locator('pre'), 'changed in b')
    t.same(await page.locator('main pre').innerText(), 'of team a', 'the first tab still shows the value of team-a')
    t.same((await ask(a, '/v1/kv/owner?raw')).text, 'of team a', 'the key of team-a is unchanged')
    await follow(other, 'Services')
    await follow(other, 'web')
    await seen(other, 'team-a/default/api')
    await seen(other, 'Unreachable')
    t.same(await inspect(other, 'partition-upstream'), [])
    await other.close()
    await press(page, 'Sign out')
  })

  await t.test('a team exports to another partition and allows its caller, beside a local one of that name', async t => {
    await page.goto(uiUrl(port, 'services?partition=team-b'))
    await signIn(page, a)
    await seen(page, 'The sidecar of api on n1 reaches no server')
    t.same(await field(page, 'Partition').locator('option').allTextContents(), ['team-a'])
    await ask(a, '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action: 'deny' }] })
    await page.goto(uiUrl(port, 'service?name=api&tab=Exports'))
    await press(page, 'New export')
    await field(dialogOf(page), 'Partition').fill('team-b')
    t.same(await inspect(page, 'partition-export'), [])
    await previewAndSave(page)
    await seen(page.locator('main'), 'Partition team-b')
    await follow(page.locator('main'), 'Intentions')
    await press(page, 'New intention')
    await field(dialogOf(page), 'Caller').fill('team-b/default/web')
    await press(dialogOf(page), 'Preview')
    await seen(dialogOf(page), /The sidecar of api on n1 .* It would not apply this change/)
    await save(page)
    await press(page, 'Edit team-b/default/web to api')
    await field(dialogOf(page), 'Description').fill('edited')
    t.same(await inspect(page, 'partition-intention'), [])
    await previewAndSave(page)
    const { Sources } = (await ask(a, '/v1/config/service-intentions/api')).json as { Sources: Record<string, string>[] }
    t.same(Sources.map(each => [each['Partition'] === 'team-b', each['Action'], each['Description']].join()).sort(), [
      'false,deny,',
      'true,allow,edited',
    ])
    await follow(page, 'Topology')
    await seen(page.locator('main'), 'team-b/default/web')
    t.same(await inspect(page, 'partition-callers'), [])
  })

  await t.test("every page opens with a team's token and names no server; another partition is refused", async t => {
    for (const section of [
      'Overview',
      'Services',
      'Gateways',
      'Nodes',
      'Partners',
      'Shares',
      'Intentions',
      'Config entries',
      'Key/value',
      'Access',
    ]) {
      await follow(page, section)
      await page.getByRole('heading', { level: 1, name: section }).waitFor()
      await page.locator('.loading').first().waitFor({ state: 'detached' })
      t.notMatch(await page.locator('main').innerText(), /first-server|No access|failed|not a server/, section)
    }
    await page.goto(uiUrl(port, 'key?name=owner&partition=team-b'))
    await seen(page, /Cannot show the partition team-b|No access/)
    t.notMatch(await page.locator('main').innerText(), /of team|changed in b/)
    t.same(faults, [])
  })

  await t.test('an imported service is listed, and calls to it are described without the words of peering', async t => {
    await press(page, 'Sign out')
    await page.goto(uiUrl(port, 'services'))
    await signIn(page, b)
    await seen(page.getByRole('row').filter({ hasText: 'team-a/default/api' }), 'Imported')
    await page.goto(uiUrl(port, 'why?source=web&destination=team-a/default/api'))
    await seen(page, 'The other partition decides')
    t.notMatch(await page.locator('main').innerText(), /peer/i)
    await register(b, 'shop', { Upstreams: [{ DestinationName: 'tax', LocalBindPort: 5001 }] })
    const Failover = { '*': { Targets: [{ Service: 'api', Partition: 'team-a' }] } }
    await ask(b, '/v1/config', { Kind: 'service-resolver', Name: 'tax', Failover })
    await page.goto(uiUrl(port, 'why?source=shop&destination=tax'))
    await seen(page, 'shop-proxy')
    await seen(page, 'The other partition decides')
    await page.goto(uiUrl(port, 'service?name=tax'))
    await press(page, 'Split traffic')
    await field(dialogOf(page), 'Percent').first().fill('0')
    await field(dialogOf(page), 'Percent').last().fill('100')
    await field(dialogOf(page), 'Service').last().fill('team-a/default/api')
    await dialogOf(page).getByRole('checkbox').check()
    await press(dialogOf(page), 'Preview')
    await seen(dialogOf(page), 'Partition decides')
    t.same(faults, [])
  })
})
