// Two peered clusters go from the build in RELEASED_BIN to this one, one process at a time as in docs/upgrade.md, and no request fails.
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, symlinkSync } from 'node:fs'
import { connect } from 'node:net'
import { join, resolve } from 'node:path'
import t from 'tap'
import { messageOf } from '../../src/lib/errors.ts'
import { call, cliPath, until, within } from '../support/processes.ts'
import { SteadyTraffic } from '../support/steady-traffic.ts'
import { exchange, peeringActive, startTwoClusters } from '../support/scenes/two-clusters.ts'

const released = process.env['RELEASED_BIN']
const skip = !released && 'set RELEASED_BIN to the dist/bin/isthmus.js of an earlier build'

for (const first of ['exporter', 'importer']) {
  t.test(`the ${first} upgrades first`, { skip }, async t => {
    const program = join(t.testdir(), 'isthmus.js')
    symlinkSync(resolve(released!), program)
    const scene = await startTwoClusters({ program })
    t.teardown(() => scene.stop())
    rmSync(program)
    symlinkSync(cliPath, program)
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

t.test('a sidecar of the earlier release enforces imports', { skip }, async t => {
  const program = join(t.testdir(), 'isthmus.js')
  symlinkSync(resolve(released!), program)
  const scene = await startTwoClusters({ program })
  t.teardown(() => scene.stop())
  const { east, apiPort, dbPort } = scene
  rmSync(program)
  symlinkSync(cliPath, program)
  await east.restartAgent()
  await peeringActive(scene)
  const knowsImports = /^Data format: [6-9]/m.test(execFileSync(process.execPath, [released!, 'version']).toString())
  if (!knowsImports) t.match((await east.cli('import')).stderr, 'west has sent no terms', 'the earlier peer sends no terms')
  await east.cli('import', 'api@west', 'db@west', '--for', 'web')
  const tunnel = connect(dbPort, '127.0.0.1').on('error', () => {})
  const closed = new Promise(done => tunnel.once('close', done))
  tunnel.write('x')
  await once(tunnel, 'data')
  await east.cli('unimport', '--peer', 'west')
  await t.resolves(within('the connection is closed', closed), 'the earlier sidecar closes an open connection')
  t.equal((await call(apiPort, '/')).status, knowsImports ? 403 : 503, 'and refuses new calls')
  await east.cli('import', 'api@west', '--for', 'web')
  t.ok(await until('a call passes', async () => (await call(apiPort, '/')).status === 200), 'until they are imported again')
})
