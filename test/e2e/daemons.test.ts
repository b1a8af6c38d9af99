// Reloads, replaces, restarts and kills services while web's sidecar sends requests to api's at a constant rate; none may fail. Under systemd:
// systemd.test.ts.
import t from 'tap'
import { startOneCluster } from '../support/scenes/one-cluster.ts'
import { fullPace, halfPace, PacedTraffic, type TrafficReport } from '../support/paced-traffic.ts'
import { isAlive, until } from '../support/processes.ts'

const pace = process.env['ISTHMUS_DEEP'] === '1' ? fullPace : halfPace

t.test('services that are reloaded, replaced, restarted and killed', async t => {
  const scene = await startOneCluster()
  t.teardown(() => scene.stop())
  const { cluster, apiPort, appPort } = scene
  const isRight = ({ status, text }: { status: number; text: string }, body: string) => status === 200 && text === `api heard ${body}`
  const traffic = new PacedTraffic({ httpPorts: [apiPort], appPort, pace: { ...pace, tunnels: 0 }, isRight })
  t.teardown(() => traffic.stop())
  await traffic.settled()
  const none = ({ what, sent, failed, own }: TrafficReport) => {
    t.same(failed.slice(0, 5), [], `${what}: 0 failed of ${sent}`)
    t.comment(`${what}: ${sent} sent, own stalls ${JSON.stringify(own)}`)
  }

  const reload = await traffic.during('SIGHUP and SIGUSR1', async () => {
    const pids = [cluster.agent.child.pid!, cluster.pid('web'), cluster.pid('api')]
    for (const signal of ['SIGUSR1', 'SIGHUP'] as const) for (const pid of pids) process.kill(pid, signal)
    await until('the agent reloads', () => Promise.resolve(cluster.agent.log().includes('configuration reloaded')))
    t.same(pids.map(isAlive), [true, true, true], 'all go on')
    t.notMatch(cluster.agent.log(), /Debugger listening/)
  })
  none(reload)
  none(
    await traffic.during('SIGUSR2 of both sidecars', async () => {
      await cluster.restartProxy('web')
      await cluster.restartProxy('api')
    }),
  )
  none(await traffic.during('a restart of the agent', () => cluster.restartAgent()))
  none(
    await traffic.during('kill -9 of the agent', async () => {
      await cluster.killAgent()
      await cluster.restartAgent()
    }),
  )
})
