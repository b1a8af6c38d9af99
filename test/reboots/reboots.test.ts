// Services come back by themselves, whatever starts first: they, their agent, the server or the network.
import { join } from 'node:path'
import t from 'tap'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'
import { loudly } from '../support/go-program.ts'

t.setTimeout(700_000)
const skip = loudly(missingForNetwork())

t.test('services come back on hosts that start in the wrong order', { skip }, async t => {
  let printed = ''
  t.equal(await inOwnNetwork(join(import.meta.dirname, 'main.js'), [], text => (printed += text)), 0)
  const steps = printed.trim().split('\n')
  t.equal(steps.length, 5)
  for (const [what, failing] of steps.map(line => JSON.parse(line) as [string, string[]])) t.same(failing, [], what)
})
