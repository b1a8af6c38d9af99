// Upgrades as in docs/upgrade.md. RELEASED_BIN is the program of the previous release, and OLDER_BIN that of the one before.
import { execFileSync } from 'node:child_process'
import { rmSync, symlinkSync } from 'node:fs'
import { join, resolve } from 'node:path'
import t, { type Test } from 'tap'
import { messageOf } from '../../src/lib/errors.ts'
import { call, cliPath, until } from '../support/processes.ts'
import { SteadyTraffic } from '../support/steady-traffic.ts'
import { startPartnershipOf, stopHosts } from '../support/scenes/up-hosts.ts'
import { eastName, exchange, peeringActive, startTwoClusters } from '../support/scenes/two-clusters.ts'

t.setTimeout(900_000)
const { RELEASED_BIN: released, OLDER_BIN: older } = process.env
const skip = !(released && older) && 'run scripts/release/upgrade.sh'

/** Returns a link to the program, through which a hot restart finds the next one, and the function that installs this build there. */
function installed(t: Test, path: string) {
  const program = join(t.testdir(), 'isthmus.js')
  symlinkSync(resolve(path), program)
  const upgrade = () => {
    rmSync(program)
    symlinkSync(cliPath, program)
  }
  return { program, upgrade }
}

for (const first of ['exporter', 'importer']) {
  t.test(`the ${first} upgrades first`, { skip }, async t => {
    const { program, upgrade } = installed(t, released!)
    const scene = await startTwoClusters({ program })
    t.teardown(() => scene.stop())
    upgrade()
    const traffic = new SteadyTraffic(scene.apiPort, { keepAlive: 4, fresh: 2 })
    const tcp = { done: 0, isOver: false }
    const tunnels = (async () => {
      for (; !tcp.isOver; tcp.done++) {
        const reply = await exchange(scene.dbPort, 'x').catch(messageOf)
        if (reply !== 'Xbye') traffic.failures.push(`TCP: ${reply}`)
      }
    })()
    const check = async (step: string) => {
      await traffic.reached(traffic.done + 500)
      t.same(traffic.failures.splice(0), [], step)
    }
    try {
      await check('before the upgrade')
      for (const cluster of first === 'exporter' ? [scene.west, scene.east] : [scene.east, scene.west]) {
        await cluster.restartAgent()
        await peeringActive(scene)
        await check(`the agent of ${cluster.datacenter}`)
        for (const name of cluster.proxies.keys()) {
          await cluster.restartProxy(name)
          t.match(
            execFileSync('ps', ['-wwo', 'args', '-p', String(cluster.pid(name))]).toString(),
            program,
            'the successor follows the link',
          )
          await check(name)
        }
      }
      for (const [name, { child }] of [...scene.east.proxies, ...scene.west.proxies])
        await until(`the old ${name} has drained`, async () => child.exitCode === 0)
      await check('after the old processes have exited')
    } finally {
      tcp.isOver = true
      await Promise.all([traffic.end(), tunnels])
    }
    t.same(traffic.failures, [], `${traffic.done} requests and ${tcp.done} TCP connections`)
    await scene.intentions('api', [{ Name: '*', Action: 'deny' }])
    await until('a new intention applies', async () => (await call(scene.apiPort, '/')).status === 403)
  })
}

t.test('revocations hold through an upgrade, also at the proxies of the previous release', { skip }, async t => {
  const { program, upgrade } = installed(t, released!)
  const scene = await startTwoClusters({ program })
  t.teardown(() => scene.stop())
  const { east, west } = scene
  const verdicts = async () => [
    (await call(scene.apiPort, '/')).status === 200,
    (await exchange(scene.dbPort, 'x').catch(messageOf)) === 'Xbye',
  ]
  const wildcard = [{ Name: '*', Peer: eastName, Action: 'allow' }]
  await scene.intentions('api', wildcard)
  await west.cli('unshare', 'api', '--with', `web@${eastName}`)
  await east.cli('import', 'api@west', 'db@west', '--for', 'web')
  await east.cli('unimport', 'db@west', '--for', 'web')
  t.same(await verdicts(), [false, false], 'the previous release has closed both calls')
  upgrade()
  for (const cluster of [west, east]) await cluster.restartAgent()
  await peeringActive(scene)
  await scene.intentions('api', wildcard)
  const Services = ['api', '*'].map(Name => ({ Name, Callers: ['web'] }))
  await east.api('PUT', '/v1/config', { Kind: 'imported-services', Name: 'west', Services })
  t.same(await verdicts(), [false, false], 'writes that grant them open neither')
  await west.cli('share', 'api', '--with', `web@${eastName}`)
  await east.cli('import', 'db@west', '--for', 'web')
  t.same(await verdicts(), [true, true], 'the commands do')
})

t.test('a pair of hosts upgrades under load', { skip }, async t => {
  t.teardown(stopHosts)
  const { program, upgrade } = installed(t, released!)
  const { vendor, acme, apiPort, dbPort } = await startPartnershipOf(program)
  const directions = [apiPort, dbPort].map(port => new SteadyTraffic(port, { keepAlive: 2, fresh: 1 }))
  t.teardown(() => Promise.all(directions.map(each => each.end())))
  upgrade()
  for (const [name, host] of Object.entries({ vendor, acme })) {
    const former = host.pids()
    await host.up()
    t.same(
      host.pids().filter(pid => former.includes(pid)),
      [],
      `all processes of ${name} are new`,
    )
    await Promise.all(directions.map(each => each.reached(each.done + 500)))
    t.same(
      directions.flatMap(each => each.failures),
      [],
      `none of ${directions[0]!.done + directions[1]!.done} calls has failed`,
    )
  }
  // A former proxy runs until its last TCP connection ends.
  await Promise.all(directions.map(each => each.end()))
  for (const host of [vendor, acme]) await until('check passes', async () => (await host.run('check')).code === 0)
})

t.test('an older proxy is refused and named, until it is restarted', { skip }, async t => {
  const { program, upgrade } = installed(t, older!)
  const scene = await startTwoClusters({ program })
  t.teardown(() => scene.stop())
  const { west } = scene
  upgrade()
  await west.restartAgent()
  const refusal = 'runs a release before 0.6.0. Upgrade it.'
  await until('the proxies have asked', async () => [...west.proxies.values()].every(each => each.log().includes('answered 409')))
  const { code, stdout } = await west.cli('check')
  t.not(code, 0, 'check fails')
  t.match(stdout, /The sidecar of api on west-1 is refused/, 'and names the proxy')
  const revocation = await west.cli('unshare', 'api', '--with', `web@${eastName}`)
  t.not(revocation.code, 0, 'a revocation fails')
  t.match(revocation.stdout + revocation.stderr, refusal, 'with the same message')
  for (const name of west.proxies.keys()) await west.restartProxy(name)
  await t.resolves(
    until('the call is refused', async () => (await call(scene.apiPort, '/')).status !== 200),
    'the revocation was stored, and applies after the restart',
  )
})
