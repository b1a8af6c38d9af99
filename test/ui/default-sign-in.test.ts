// Signing in to the web UI of a cluster with default settings, over HTTPS.
import t from 'tap'
import { startDefaultAgent } from '../support/scenes/default-agent.ts'
import { seen, skip, startBrowser } from './browser.ts'

t.setTimeout(300_000)

t.test('the link of `isthmus ui` signs in, and shows what a visitor does not see', { skip }, async t => {
  const server = await startDefaultAgent(t, 'server', 'ui_config { enabled = true }')
  await server.api('PUT', '/v1/agent/service/register', { Name: 'billing', Port: 80 })
  // The browser does not know the cluster's CA. A user confirms its warning.
  const browser = await startBrowser('--ignore-certificate-errors')
  t.teardown(() => browser.close())
  const page = await browser.newPage()
  page.setDefaultTimeout(90_000)
  const link = await server.run('ui')
  const services = `${link.split('#')[0]}#/services`

  await page.goto(services)
  await page.getByRole('button', { name: 'Sign in' }).first().waitFor()
  await page.locator('.loading').first().waitFor({ state: 'detached' })
  t.equal(await page.getByText('billing').count(), 0, 'a visitor sees no service')

  await page.goto(link)
  await page.getByRole('button', { name: 'Sign out' }).waitFor()
  await page.goto(services)
  await t.resolves(seen(page, 'billing'), 'the session sees the service')
})
