// Services come back by themselves, whatever starts first: they, their agent, the server or the network.
import { join } from 'node:path'
import t from 'tap'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'
import { loudly } from '../support/go-program.ts'

t.setTimeout(600_000)
const skip = process.env['ISTHMUS_DEEP'] === '1' ? loudly(missingForNetwork()) : 'it takes two minutes: set ISTHMUS_DEEP=1'

t.test('twelve ways to run a service, on hosts that start in the wrong order', { skip }, async t => {
  let printed = ''
  t.equal(await inOwnNetwork(join(import.meta.dirname, 'main.js'), [], text => (printed += text)), 0)
  const steps = printed.trim().split('\n')
  t.equal(steps.length, 5)
  for (const [what, failing] of steps.map(line => JSON.parse(line) as [string, string[]])) t.same(failing, [], what)
})
