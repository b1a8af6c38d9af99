// Five incidents appear on the first page, which is open already, without a click.
import t from 'tap'
import { eastName, peer } from '../support/scenes/two-clusters.ts'
import { inspect, newProfile, seen, skip, startBrowser, uiUrl } from './browser.ts'
import { startMeshScene } from './mesh-scene.ts'

t.setTimeout(900_000)

t.test('the overview names each incident', { skip }, async t => {
  const [browser, scene] = await Promise.all([startBrowser(), startMeshScene(end => t.teardown(end))])
  t.teardown(() => browser.close())
  const write = (entry: object) => scene.west.api('PUT', '/v1/config', entry)
  const allow = () => write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Peer: eastName, Action: 'allow' }] })
  await peer(scene)
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await allow()
  await write({ Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: eastName }] }] })
  scene.keepCalling(scene.toWest)
  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(scene.west.ports.http))
  await seen(page.getByRole('table', { name: 'traffic' }), 'api')
  await seen(page, 'No problems')
  const incident = async (name: string, cause: () => unknown) => {
    const heading = page.getByRole('heading', { name }).first()
    await heading.waitFor({ state: 'detached' })
    const beganMs = performance.now()
    await cause()
    await heading.waitFor()
    t.pass(`${name}: 0 clicks, ${((performance.now() - beganMs) / 1000).toFixed(1)} s`)
  }
  await incident('Intention missing', () => scene.west.api('DELETE', '/v1/config/service-intentions/api'))
  await allow()
  await incident('App slow', () => (scene.faults.delayMs = 1200))
  const why = await open(uiUrl(scene.west.ports.http, `why?source=web@${eastName}&destination=api`))
  await seen(why, 'api is slow')
  await why.close()
  // The clock of the proxies, which run in this process, jumps past the end of every certificate that they can get.
  const now = Date.now
  t.teardown(() => (Date.now = now))
  await incident('Certificate expired', () => (Date.now = () => now() + 100 * 3_600_000))
  await incident('Gateway down', () => void scene.gateway.close())
  t.teardown(() => scene.east.agent.child.kill('SIGCONT'))
  await incident('Peer silent', () => scene.east.agent.child.kill('SIGSTOP'))
  t.same(await inspect(page, 'incidents'), [], 'the page passes inspection')
  t.same(faults, [], 'the browser reports no fault')
})
