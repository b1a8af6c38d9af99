// The connections on which a proxy sends its traffic reports.
import { once } from 'node:events'
import { createServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { TrafficReporter } from '../../../src/proxy/control/traffic-reporter.ts'
import { ProxyMetrics } from '../../../src/proxy/telemetry/metrics.ts'
import { issue } from '../../support/partner-pki.ts'
import { eventually } from '../../support/until.ts'

t.test("a proxy on its agent's host makes one TLS handshake for a series of reports, and then closes the connection", async t => {
  const counts = { reports: 0, opened: 0, closed: 0 }
  const { cert, key } = issue('agent')
  const server = createServer({ cert, key, keepAliveTimeout: 0 }, (request, response) => {
    counts.reports += 1
    request.resume().on('end', () => response.end('{}'))
  })
  server.on('secureConnection', socket => {
    counts.opened += 1
    socket.on('close', () => (counts.closed += 1))
  })
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const reporter = new TrafficReporter({
    agent: { url: `https://127.0.0.1:${(server.address() as AddressInfo).port}`, tls: { verify: false } },
    proxyId: 'api',
    metrics: new ProxyMetrics('sidecar'),
    state: { plan: undefined, identity: undefined },
    logger: silentLogger(),
    signal: new AbortController().signal,
  })
  // Each new round makes a report due at once.
  let round = 0
  await eventually(() => {
    reporter.onSync({ everyMs: 1000, round: `r${++round}` })
    return counts.reports >= 10
  })
  t.ok(counts.opened <= 2, `${counts.reports} reports have opened ${counts.opened} connections`)
  await t.resolves(
    eventually(() => counts.closed === counts.opened),
    'none stays open',
  )
})
