// An address that was derived from the host's network follows it, without a restart.
import { join } from 'node:path'
import t from 'tap'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'
import { loudly } from '../support/go-program.ts'

t.setTimeout(600_000)

void t.test('a client agent, an agentless sidecar and a gateway get another address', { skip: loudly(missingForNetwork()) }, async t => {
  let printed = ''
  t.equal(await inOwnNetwork(join(import.meta.dirname, 'new-address.js'), [], text => (printed += text)), 0, 'the scene runs')
  for (const line of printed.trim().split('\n')) {
    const [step, failing, afterMs] = JSON.parse(line) as [string, string[], number]
    t.same(failing, [], `all are healthy and can be called ${step}, after ${afterMs} ms`)
  }
})
