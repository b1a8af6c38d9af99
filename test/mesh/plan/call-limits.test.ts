// Which of a service's rate limits a request counts against.
import t from 'tap'
import { compileServiceLimits } from '../../../src/mesh/plan/call-limits.ts'
import { sidecarSelf } from '../../support/scenes/proxy-scene.ts'

t.test('a path that apps read in several ways counts against the lowest of their limits', t => {
  const routes = [
    { pathPrefix: '/static', requestsPerSecond: 1000 },
    { pathPrefix: '/search', requestsPerSecond: 1 },
  ]
  const limitOf = compileServiceLimits({
    ...sidecarSelf('west', 'api', 'http', 1),
    rateLimits: { instanceLevel: { requestsPerSecond: 50, routes } },
  })
  const rates = { '/static/a%20b': 1000, '/other': 50, '/static/../other': 50, '/static/../search': 1, '//host/search': 1, '/SEARCH': 1 }
  for (const [path, rate] of Object.entries(rates))
    t.equal(limitOf({ method: 'GET', path, headers: [] })?.quota.requestsPerSecond, rate, path)
  t.end()
})
