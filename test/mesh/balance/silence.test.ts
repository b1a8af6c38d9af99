// Unanswered requests show that an instance hangs, unless they are long polls or their callers are impatient.
import t from 'tap'
import { Silence } from '../../../src/mesh/balance/silence.ts'

/** Sends a request every 50 ms, of which every `nth` is answered. Returns how many of the last 100 unanswered ones show a hang. */
function hangs(nth: number, waitMs: number): number {
  const silence = new Silence()
  const verdicts: boolean[] = []
  for (let i = 1; verdicts.length < 300; i += 1) {
    if (i % nth === 0) silence.responded(i * 50)
    else verdicts.push(silence.unanswered(i * 50 - waitMs, i * 50))
  }
  return verdicts.slice(-100).filter(Boolean).length
}

t.test('an instance that answers no request counts as hanging', async t => {
  t.equal(hangs(Infinity, 2000), 100, 'if its callers wait')
  t.equal(hangs(Infinity, 200), 100, 'and also if each gives up early')
})

t.test('an instance that answers only one request in 20 counts as hanging', async t => {
  t.equal(hangs(20, 2000), 100, 'one response in 20 requests excuses nothing')
})

t.test('long polls and early cancellations do not make an instance count as hanging', async t => {
  t.equal(hangs(4, 2000), 0, 'while a quarter of the requests is answered')
  t.equal(hangs(20, 30_000), 0, 'while polls of 30 s overlap with any response')
  t.equal(hangs(20, 200), 0, 'while callers cancel early, and responses keep coming')
})
