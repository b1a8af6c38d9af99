/** The schedule, the logging and the shutdown of a periodic task. */
import { pino } from 'pino'
import t from 'tap'
import { PeriodicTask, type PeriodicOptions } from '../../../src/agent/lib/periodic-task.ts'
import { pause } from '../../../src/lib/time/abort.ts'
import { FakeClock } from '../../support/fake-clock.ts'

function scene() {
  const clock = new FakeClock()
  const logged: object[] = []
  const logger = pino({ level: 'debug' }, { write: (line: string) => void logged.push(JSON.parse(line) as object) })
  const start = (options: Partial<PeriodicOptions>, work: (stopped: AbortSignal) => Promise<void> | void) =>
    new PeriodicTask({ everyMs: 100, clock, logger, ...options }, work)
  const sleep = (ms: number) => pause(clock, ms, new AbortController().signal)
  return { clock, logged, start, sleep }
}

t.test('an interval begins when the previous run has ended', async t => {
  const { clock, start, sleep } = scene()
  const began: number[] = []
  start({ firstMs: 10 }, async () => {
    began.push(clock.monotonicMs())
    await sleep(150)
  })
  await clock.advance(600)
  t.same(began, [10, 260, 510])
})

t.test('`now` begins the first run before the constructor returns', t => {
  let runs = 0
  scene().start({ firstMs: 'now' }, () => void (runs += 1))
  t.equal(runs, 1)
  t.end()
})

t.test('a failed run is logged and repeated', async t => {
  const { clock, logged, start } = scene()
  start({ failure: { level: 'warn', message: 'retrying' } }, () => Promise.reject(new Error('no store')))
  await clock.advance(200)
  const entry = { level: 40, msg: 'retrying', error: 'no store' }
  t.match(logged, [entry, entry])
})

t.test('a failure that the task does not expect is logged with its stack', async t => {
  const { clock, logged, start } = scene()
  start({}, () => Promise.reject(new Error('a fault')))
  await clock.advance(100)
  t.match(logged, [{ level: 50, error: 'a fault', stack: /a fault/ }])
})

t.test('close waits for the run in progress, and no other follows', async t => {
  const { clock, start, sleep } = scene()
  const events: string[] = []
  const task = start({}, async stopped => {
    await sleep(50)
    events.push(`run ended, stopped: ${stopped.aborted}`)
  })
  await clock.advance(110)
  void task.close().then(() => events.push('closed'))
  await clock.advance(1000)
  t.same(events, ['run ended, stopped: true', 'closed'], 'the run ends first, and knows of the stop')
  t.equal(clock.timers, 0, 'no timer is left')
})
