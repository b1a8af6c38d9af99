// Uses the app of a recipe in Chromium, which takes its proxy from the environment. Usage: browser.js django|vite URL
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { chromium } from 'playwright-core'

const visits = {
  async django(page) {
    await page.getByLabel('Username').fill('admin')
    await page.getByLabel('Password').fill(process.env.DJANGO_SUPERUSER_PASSWORD)
    await page.getByRole('button', { name: 'Log in' }).click()
    await page.locator('.model-group .addlink').click()
    await page.getByLabel('Name').first().fill('partners')
    await page.getByRole('button', { name: 'Save', exact: true }).click()
    await page.getByText('was added successfully').waitFor()
    console.log('Logged in, and saved a form.')
  },
  async vite(page, socket) {
    assert.equal(new URL((await socket).url()).host, new URL(page.url()).host, 'the WebSocket goes through the mesh')
    await page.getByText('first version').waitFor()
    writeFileSync('site/main.js', 'document.body.textContent = "second version"')
    await page.getByText('second version').waitFor()
    console.log('The page has reloaded after a message on its WebSocket.')
  },
}

const [app, url] = process.argv.slice(2)
const executablePath = execFileSync('which', ['chromium'], { encoding: 'utf8' }).trim()
const browser = await chromium.launch({ executablePath, args: ['--disable-background-networking', '--disable-gpu'] })
const page = await browser.newPage()
page.setDefaultTimeout(120_000)
const socket = new Promise(resolve => page.once('websocket', opened => opened.once('framereceived', () => resolve(opened))))
assert.equal((await page.goto(url)).status(), 200)
await visits[app](page, socket)
await browser.close()
