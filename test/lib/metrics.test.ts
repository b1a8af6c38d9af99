// Each started agent or proxy has its own registry, so that several run in one process.
import { closeSync, openSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { Counter, createRegistry } from '../../src/lib/metrics.ts'
import { until } from '../support/until.ts'

t.test('two registries in one process count apart and say whose they are', async t => {
  const [first, second] = [createRegistry('agent'), createRegistry('sidecar')]
  const make = (registers: [typeof first]) => new Counter({ name: 'isthmus_test_things_total', help: 'things', registers })
  const counter = make([first])
  make([second])
  counter.inc(3)
  t.match(await first.metrics(), 'isthmus_test_things_total{component="agent"} 3')
  t.match(await second.metrics(), 'isthmus_test_things_total{component="sidecar"} 0')
  t.match(await second.metrics(), /^process_cpu_seconds_total\{component="sidecar"\}/m)
})

t.test('the lag of the event loop does not include the interval at which it is measured', async t => {
  const registry = createRegistry('agent')
  const read = async () => {
    const all = await registry.getMetricsAsJSON()
    return ['min', 'mean'].map(each => all.find(({ name }) => name === `nodejs_eventloop_lag_${each}_seconds`)!.values[0]!.value)
  }
  await until('an idle process has a lag below 100 ms', async () => {
    await delay(600)
    return (await read()).every(seconds => seconds < 0.1)
  })
  t.ok(
    (await read()).every(seconds => seconds < process.uptime()),
    'without a sample, too, it is a number of seconds',
  )
})

t.test('open descriptors are counted', async t => {
  const gauge = createRegistry('sidecar').getSingleMetric('process_open_fds')!
  const read = async () => (await gauge.get()).values[0]!.value
  const before = await read()
  const opened = Array.from({ length: 50 }, () => openSync('/dev/null', 'r'))
  t.equal(await read(), before + opened.length)
  for (const each of opened) closeSync(each)
})
