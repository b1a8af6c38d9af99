// A real Chromium from the PATH, which resolves no names but one of loopback. ISTHMUS_SCREENSHOTS=FOLDER keeps a picture of everything that is inspected.
import { existsSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import axe from 'axe-core'
import { chromium, type Browser, type BrowserContext, type Locator, type Page } from 'playwright-core'

const executablePath = (process.env['PATH'] ?? '')
  .split(delimiter)
  .map(folder => join(folder, 'chromium'))
  .find(existsSync)
const screenshots = process.env['ISTHMUS_SCREENSHOTS']
export const isDeep = process.env['ISTHMUS_DEEP'] === '1'
export const skip = executablePath === undefined && 'NO CHROMIUM in the PATH: the web UI is not tested; install the package chromium'

/** Leads to loopback, but for the browser it is no secure context, like the address of a host. */
export const plainHost = 'agent.test'
export const uiSettings = { ui_config: { enabled: true }, http_config: { allowed_hosts: [plainHost] } }
export const uiUrl = (port: number, page = '') => `http://${plainHost}:${port}/ui/#/${page}`

const wide = { width: 1360, height: 860 }
const looks = [
  { look: 'light', colorScheme: 'light', size: wide },
  { look: 'dark', colorScheme: 'dark', size: wide },
  { look: 'phone', colorScheme: 'light', size: { width: 390, height: 800 } },
] as const

export function startBrowser(...args: string[]): Promise<Browser> {
  const names = `--host-resolver-rules=MAP ${plainHost} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1`
  return chromium.launch({
    executablePath,
    args: ['--disable-background-networking', '--disable-component-update', '--no-proxy-server', '--disable-gpu', names, ...args],
  })
}

/** A browser profile of its own. `faults` collects script errors, violations of the CSP, alerts and requests to other hosts. */
export async function newProfile(
  browser: Browser,
): Promise<{ context: BrowserContext; faults: string[]; open: (url: string) => Promise<Page> }> {
  const context = await browser.newContext({ viewport: wide, locale: 'en-GB' })
  context.setDefaultTimeout(90_000)
  const faults: string[] = []
  context.on('weberror', error => faults.push(String(error.error().stack)))
  context.on('dialog', alert => faults.push(`alert: ${alert.message()}`))
  context.on('console', line => line.type() === 'error' && !line.text().startsWith('Failed to load resource') && faults.push(line.text()))
  context.on('request', request => [plainHost, '127.0.0.1'].includes(new URL(request.url()).hostname) || faults.push(request.url()))
  const open = async (url: string) => {
    const page = await context.newPage()
    await page.goto(url)
    return page
  }
  return { context, faults, open }
}

type Scope = Page | Locator
export const press = (scope: Scope, name: string) => scope.getByRole('button', { name, exact: true }).click()
export const follow = (scope: Scope, name: string) => scope.getByRole('link', { name, exact: true }).first().click()
export const field = (scope: Scope, label: string) => scope.getByLabel(label, { exact: true })
export const seen = (scope: Scope, text: string | RegExp) => scope.getByText(text).first().waitFor()
export const dialogOf = (page: Page) => page.getByRole('dialog')

/** The button that makes a form's change. Its text names the action. */
export const commitButton = (page: Page) => dialogOf(page).locator('button[type=submit]:not(:text-is("Preview"))')

export async function save(page: Page): Promise<void> {
  await commitButton(page).click()
  await page.locator('dialog:not([open]), dialog [role=alert]').waitFor({ state: 'attached' })
  const [error] = await dialogOf(page).getByRole('alert').allInnerTexts()
  if (error !== undefined) throw new Error(error)
}

let inspected = 0

/** What axe-core finds, and content that is wider than the window. The looks take turns; deep runs and screenshots have all three. */
export async function inspect(page: Page, name: string): Promise<string[]> {
  await page.locator('h1').waitFor()
  await page.locator('.loading').first().waitFor({ state: 'detached' })
  if (!(await page.evaluate('"axe" in window'))) await page.evaluate(axe.source)
  const found: string[] = []
  for (const { look, colorScheme, size } of isDeep || screenshots ? looks : [looks[inspected++ % looks.length]!]) {
    await page.emulateMedia({ colorScheme })
    await page.setViewportSize(size)
    const problems = await page.evaluate<string[]>(`axe.run({ resultTypes: ['violations'], preload: false }).then(({ violations }) => [
      ...violations.flatMap(rule => rule.nodes.map(node => rule.id + ' ' + node.html + ' ' + node.failureSummary)),
      ...[...document.querySelectorAll('html, dialog, .card')].filter(each => each.scrollWidth > each.clientWidth + 1).map(each => 'too wide: ' + each.tagName),
    ])`)
    found.push(...problems.map(each => `${name}, ${look}: ${each}`))
    if (screenshots)
      await page.screenshot({ path: join(screenshots, `${name}-${look}.png`), fullPage: !(await dialogOf(page).isVisible()) })
  }
  await page.setViewportSize(wide)
  return found
}
