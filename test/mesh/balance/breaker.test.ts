// A breaker opens for a wait that grows with each trip.
import t from 'tap'
import { Breaker, type Backoff } from '../../../src/mesh/balance/breaker.ts'

const doubling: Backoff = { baseMs: 100, maxMs: 500, growth: 'exponential' }

function waitsOf(backoff: Backoff): number[] {
  const breaker = new Breaker()
  return Array.from({ length: 6 }, () => breaker.trip(0, backoff))
}

t.test('the wait grows with each trip, up to the maximum', async t => {
  t.strictSame(waitsOf(doubling), [100, 200, 400, 500, 500, 500], 'exponential')
  t.strictSame(waitsOf({ ...doubling, growth: 'linear' }), [100, 200, 300, 400, 500, 500], 'linear')
})

t.test('a breaker is open from its trip until its wait is over', async t => {
  const breaker = new Breaker()
  t.equal(breaker.isOpen(0), false, 'closed at first')
  breaker.trip(1000, doubling)
  t.equal(breaker.isOpen(1099), true, 'open during the wait')
  t.equal(breaker.remainingMs(1030), 70, 'it reports the rest of the wait')
  t.equal(breaker.isOpen(1100), false, 'it admits calls after the wait')
  t.equal(breaker.remainingMs(2000), 0, 'no wait remains')
})

t.test('failures count only while the breaker is not open, and from zero after a trip', async t => {
  const breaker = new Breaker()
  t.strictSame([breaker.failed(0, 2), breaker.failed(0, 2)], [false, true], 'the second failure reaches the limit')
  breaker.trip(0, doubling)
  t.strictSame([breaker.failed(50, 2), breaker.failed(50, 2)], [false, false], 'failures during the wait are ignored')
  t.strictSame([breaker.failed(100, 2), breaker.failed(100, 2)], [false, true], 'it takes two again after the wait')
})

t.test('a hold extends the wait, but neither shortens it nor lengthens the next one', async t => {
  const breaker = new Breaker()
  breaker.trip(0, doubling)
  breaker.hold(0, 10)
  t.equal(breaker.remainingMs(0), 100, 'a short hold changes nothing')
  breaker.hold(100, 1000)
  t.equal(breaker.remainingMs(100), 1000, 'a long hold keeps it open')
  t.equal(breaker.trip(200, doubling), 200, 'the next wait is the second one')
})

t.test('a reset closes the breaker and restores the first wait', async t => {
  const breaker = new Breaker()
  breaker.trip(0, doubling)
  breaker.reset()
  t.equal(breaker.isOpen(0), false, 'closed')
  t.equal(breaker.trip(0, doubling), 100, 'the first wait')
})
