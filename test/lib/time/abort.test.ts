// A time limit holds although only the composed signal refers to it, and leaves nothing behind.
import { getEventListeners } from 'node:events'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import t from 'tap'
import { abortAfter } from '../../../src/lib/time/abort.ts'

setFlagsFromString('--expose-gc')
const collect = runInNewContext('gc') as () => void

t.test('it is aborted after its time, also when garbage was collected meanwhile', async t => {
  const other = new AbortController()
  const aborted = new Promise(resolve => {
    const signal = abortAfter(other.signal, 50)
    signal.addEventListener('abort', () => resolve((signal.reason as Error).name))
  })
  const awake = setInterval(collect, 10)
  t.teardown(() => clearInterval(awake))
  t.equal(await aborted, 'TimeoutError')
  t.same(getEventListeners(other.signal, 'abort'), [])
})

t.test('it is aborted with the other signal, also with one that is aborted already', t => {
  const other = new AbortController()
  const signal = abortAfter(other.signal, 60_000)
  t.equal(signal.aborted, false)
  other.abort('enough')
  t.same(signal.reason, 'enough', 'the reason of the other signal is passed on')
  t.same(abortAfter(other.signal, 60_000).reason, 'enough', 'a signal that is already aborted passes on its reason')
  t.end()
})
