/**
 * Every endpoint that gives an index also waits for the next one, whether there is something yet or not: a client asks again with the
 * index at once, and one that is answered at once asks for ever, as fast as it can.
 */
import t from 'tap'
import { routes } from '../../../../src/agent/apis/http/routes.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { ask } from '../../../support/golden-http.ts'

const agent = await agentWithHttp({ grpc: false })
t.teardown(() => agent.close())

/** Those that never end, and those that do something: Consul's do not wait either. */
const notAsked = new Set([
  '/v1/agent/monitor',
  '/v1/agent/metrics/stream',
  '/v1/internal/isthmus/snapshot/:proxy',
  '/v1/query/:id/execute',
  '/v1/query/:id/explain',
])
/** Where a name alone says too little. */
const queries: Record<string, string> = {
  '/v1/connect/intentions/match': 'by=destination&name=x',
  '/v1/internal/ui/service-topology/*': 'kind=',
  '/v1/internal/ui/exported-services': 'peer=x',
}
const waitMs = 400

t.test('an answer with an index is followed by a wait', async t => {
  const asked = routes.filter(route => route.method === 'GET' && !notAsked.has(route.path) && route.localOnly === undefined)
  const waits = await Promise.all(
    asked.map(async route => {
      const path = route.path.replace(/\*|:\w+/g, 'x')
      const query = queries[route.path] ?? ''
      const first = await ask(agent.url, 'GET', `${path}?${query}`)
      const index = first.headers['x-consul-index']
      if (index === undefined || first.status >= 500) return undefined
      const started = performance.now()
      await ask(agent.url, 'GET', `${path}?${query}&index=${index}&wait=${waitMs}ms`)
      return { path, index: Number(index) >= 1, waited: performance.now() - started >= waitMs - 10 }
    }),
  )
  const found = waits.filter(each => each !== undefined)
  t.ok(found.length > 30, `${found.length} endpoints`)
  t.same(
    found.filter(each => !each.index || !each.waited),
    [],
  )
})

t.end()
