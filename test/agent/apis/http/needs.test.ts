// Which permissions the routes need: each says it, and a token that may do nothing gets nothing from any of them.
import t from 'tap'
import { routes } from '../../../../src/agent/apis/http/routes.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { withTokens } from '../../../support/test-tokens.ts'

t.test('every route says what it needs, or why it needs nothing', t => {
  const silent = routes.filter(({ needs }) => {
    // Written in JavaScript, or behind a cast, a row may lack it.
    switch (needs?.kind) {
      case 'permissions':
        return typeof needs.of !== 'function'
      case 'filtered':
        return false
      case 'handler':
        return needs.what.length < 10
      case 'nothing':
        return needs.why.length < 10
      default:
        return true
    }
  })
  t.same(
    silent.map(({ method, path }) => `${method} ${path}`),
    [],
  )
  t.end()
})

const open = routes.filter(({ needs }) => needs.kind === 'nothing').map(({ method, path }) => `${method} ${path}`)

t.test('what needs nothing is this', t => {
  t.same(
    open.filter(each => !each.includes('/acl/') && !each.includes('/agent/token/')),
    [
      'GET /v1/agent/version',
      'GET /debug/pprof/*',
      'GET /v1/catalog/datacenters',
      'GET /v1/connect/ca/roots',
      'GET /v1/agent/connect/ca/roots',
      'GET /v1/coordinate/datacenters',
      'GET /v1/status/leader',
      'GET /v1/status/peers',
      'GET /v1/internal/isthmus/data-format',
      'GET /v1/internal/ui/metrics-proxy/*',
      'PUT /v1/internal/isthmus/access-rules',
      'GET /v1/isthmus/openapi.json',
    ],
  )
  t.end()
})

t.test('a token that is not known is let in nowhere but where none is needed', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  withTokens(agent)
  for (const { method, path, needs } of routes) {
    if (needs.kind === 'nothing') continue
    const url = `${agent.url}${path.replace('*', 'web').replaceAll(/:\w+/g, 'web')}`
    const response = await fetch(url, { method, headers: { 'X-Consul-Token': 'unknown' } })
    t.same([response.status, await response.text()], [403, 'ACL not found'], `${method} ${path}`)
  }
})
