// Errors are blamed on the target that has caused them, not on the one to which the calls have moved.
import t from 'tap'
import { failingTarget } from '../../../src/mesh/diagnostics/failing-target.ts'

const [west, south] = [{ peer: 'west' }, { peer: 'south' }]
const served = (...errors: number[]) => [west, south].map((each, i) => ({ peer: each.peer, errors: errors[i]! }))

t.test('the failing target is named, or none', async t => {
  t.equal(failingTarget({ errors: 20, servedBy: served(15, 0) }, south)?.peer, 'west', 'the peer with most of the errors')
  t.equal(failingTarget({ errors: 5, servedBy: served(0, 0) }, south), undefined, 'no peer, if the local service has failed')
  t.equal(failingTarget({ errors: 5, avoided: [{}] }, south), undefined, 'nor the current target, after another was left')
  t.equal(failingTarget({ errors: 5 }, south), south, 'the current target, if the calls have not moved')
})
