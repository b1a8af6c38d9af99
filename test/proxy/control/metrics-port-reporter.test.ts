// When a proxy reports its free metrics port.
import t from 'tap'
import { systemClock } from '../../../src/lib/clock.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { MetricsPortReporter } from '../../../src/proxy/control/metrics-port-reporter.ts'

t.test('a port is reported when it changes, soon after a failure, and once a minute', async t => {
  const sent: unknown[] = []
  let [nowMs, isFailing] = [0, false]
  const put = async (_path: string, body: unknown) => {
    sent.push(body)
    if (isFailing) throw new Error('no leader')
  }
  const clock = { ...systemClock, monotonicMs: () => nowMs }
  const reporter = new MetricsPortReporter({ agent: { put }, proxyId: 'api', logger: silentLogger(), signal: AbortSignal.abort(), clock })
  const reportsAt = async (ms: number, port?: number) => {
    nowMs = ms
    reporter.onSync(port)
    await new Promise(resolve => setImmediate(resolve))
    return sent.splice(0)
  }
  t.same(await reportsAt(0), [], 'without a free port')
  t.same(await reportsAt(0, 1), [{ port: 1 }], 'the first port')
  t.same(await reportsAt(59_000, 1), [], 'the same port')
  t.same(await reportsAt(60_000, 1), [{ port: 1 }], 'after a minute')
  isFailing = true
  t.same(await reportsAt(60_000, 2), [{ port: 2 }], 'another port')
  t.same(await reportsAt(61_000, 2), [], 'right after a failure')
  t.same(await reportsAt(65_000, 2), [{ port: 2 }], 'the retry')
})
