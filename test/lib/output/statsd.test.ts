// What statsd and DogStatsD receive.
import t from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { Counter, Gauge, Registry } from '../../../src/lib/metrics.ts'
import { StatsdSink } from '../../../src/lib/output/statsd.ts'
import { statsdSink } from '../../support/statsd-sink.ts'
import { eventually } from '../../support/until.ts'

const expected = {
  statsd: ['mesh.left:0|g', 'mesh.left:-2|g', 'mesh.calls_total.none.a_b_1_c__:3|c'],
  dogstatsd: ['mesh.left:-2|g|#team:a', 'mesh.calls_total:3|c|#team:a,to:a.b:1_c__'],
}

for (const dialect of ['statsd', 'dogstatsd'] as const) {
  void t.test(`${dialect} gets gauges and increases, and no label can add a line`, async t => {
    const { port, lines, datagrams } = await statsdSink(t)
    const registry = new Registry()
    const about = { help: 'x', registers: [registry] }
    new Gauge({ name: 'isthmus_left', ...about }).set(-2)
    new Gauge({ name: 'isthmus_unknown', ...about }).set(Infinity)
    const calls = new Counter({ name: 'isthmus_calls_total', labelNames: ['to', 'peer'], ...about })
    const labels = { to: 'a.b:1|c\n,', peer: '' }
    calls.inc(labels, 100)
    const read = () => registry.getMetricsAsJSON()
    const to = { host: '127.0.0.1', port, dialect }
    const sink = new StatsdSink({ ...to, prefix: ['mesh'], tags: ['team:a'], everyMs: 3_600_000, read, logger: silentLogger() })
    await new Promise(setImmediate)
    calls.inc(labels, 3)
    for (let i = 0; i < 100; i++) calls.inc({ to: `service-${i}` })
    await sink.close()
    await eventually(() => lines().length >= expected[dialect].length + 100)
    t.same(lines().slice(0, -100), expected[dialect])
    t.ok(datagrams.every(each => each.length <= 1432))
  })
}
