/** A server that closes answers what it has been asked: blocking queries with the present state, and the rest for a limited time. */
import { once } from 'node:events'
import { Agent, get, type IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { ask } from '../../../support/golden-http.ts'
import { holdTimers } from '../../../support/timers.ts'
import { within } from '../../../support/until.ts'

t.test('blocking queries get 200 and the present state, and their connections end', async t => {
  const agent = await agentWithHttp()
  await ask(agent.url, 'PUT', '/v1/kv/a', {}, 'one')
  const { headers } = await ask(agent.url, 'GET', '/v1/kv/a')
  const index = String(headers['x-consul-index'])
  const keepAlive = new Agent({ keepAlive: true })
  t.teardown(() => keepAlive.destroy())
  const asked = [
    `/v1/kv/a?raw&wait=60s&index=${index}`,
    '/v1/event/list?wait=60s&index=1',
    `/v1/health/service/none?wait=60s&index=${index}0`,
  ]
  const waiting = asked.map(path => get(`${agent.url}${path}`, { agent: keepAlive }))
  const answers = waiting.map(async request => {
    const [response] = (await once(request, 'response')) as [IncomingMessage]
    return { status: response.statusCode, connection: response.headers.connection, body: await text(response) }
  })
  // A later request that is answered shows that those before it have been read.
  await Promise.all(waiting.map(request => once(request, 'finish')))
  await ask(agent.url, 'GET', '/v1/kv/a')
  await Promise.all([agent.close(), ...answers])
  t.same(await Promise.all(answers), [
    { status: 200, connection: 'close', body: 'one' },
    { status: 200, connection: 'close', body: '[]' },
    { status: 200, connection: 'close', body: '[]' },
  ])
})

t.test('a client that watches the log does not delay the end', async t => {
  const agent = await agentWithHttp()
  const [response] = (await once(get(`${agent.url}/v1/agent/monitor`), 'response')) as [IncomingMessage]
  response.on('error', () => undefined).resume()
  const ended = new Promise(resolve => response.once('close', resolve))
  holdTimers(t, 1000)
  await t.resolves(within('the agent closes without a timeout', Promise.all([agent.close(), ended])))
})
