// `isthmus maint --enable` takes a host out of use: new connections are refused, and those that are open go on.
import { connect } from 'node:net'
import t from 'tap'
import { until, within } from '../support/processes.ts'
import { exchange, startTwoClusters } from '../support/scenes/two-clusters.ts'

t.test('a connection that is open stays during maintenance, and new ones are refused', async t => {
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const { west, dbPort } = scene
  const socket = connect(dbPort, '127.0.0.1')
  t.teardown(() => socket.destroy())
  const asks = (text: string) =>
    within(
      `the answer to ${text}`,
      new Promise<string>((resolve, reject) => {
        socket.once('data', chunk => resolve(chunk.toString()))
        socket.once('close', () => reject(new Error('closed')))
        socket.write(text)
      }),
    )
  t.equal(await asks('before'), 'BEFORE')
  const maintain = (enable: boolean) => west.api('PUT', `/v1/agent/maintenance?enable=${enable}`)
  await maintain(true)
  await until('new connections are refused', async () => (await exchange(dbPort, 'x').catch(() => '')) !== 'Xbye')
  t.equal(await asks('during'), 'DURING')
  await maintain(false)
  await until('new connections are served', async () => (await exchange(dbPort, 'x').catch(() => '')) === 'Xbye')
  t.equal(await asks('after'), 'AFTER')
})
