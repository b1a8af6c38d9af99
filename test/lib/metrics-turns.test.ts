// A scrape yields to other work, and still gives prom-client's text.
import t from 'tap'
import { addUp, readMetrics, registerCounter, Registry } from '../../src/lib/metrics.ts'

const labels = { component: 'sidecar' }
const registry = new Registry()
registry.setDefaultLabels(labels)
const series = Array.from({ length: 3 }, (_, i): [object, number] => [{ upstream: `service-${i}` }, i + 1])
for (const name of ['a_total', 'b_total']) registerCounter(registry, { name, help: name, labelNames: ['upstream'] }, () => series)

t.test('the event loop runs while slow metrics are read and formatted', async t => {
  let [turns, nowMs] = [0, performance.now()]
  t.capture(performance, 'now', () => (nowMs += 1))
  setImmediate(() => (turns += 1))
  const metrics = await readMetrics(registry, labels)
  t.equal(turns, 1, 'while reading')
  setImmediate(() => (turns += 1))
  const text = await addUp([metrics])
  t.equal(turns, 2, 'while formatting')
  t.equal(text, await registry.metrics(), 'the text is unchanged')
})
