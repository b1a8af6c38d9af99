/** Outgoing connections against the kernel's TCP and the system resolver, in network namespaces. */
import { join } from 'node:path'
import t from 'tap'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'

const skip = missingForNetwork() ?? false
t.jobs = 2

async function run(program: string): Promise<Record<string, unknown>> {
  let printed = ''
  const code = await inOwnNetwork(join(import.meta.dirname, program), [], text => (printed += text))
  if (code !== 0) throw new Error(`${program} exited with ${code}`)
  return JSON.parse(printed) as Record<string, unknown>
}

void t.test('dials survive a DNS outage, and a quiet connection a black-out of 30 s', { skip }, async t => {
  t.same(await run('outages.js'), { searched: 100, isCached: true, failing: 50, silent: 50, listed: 50, keepsProbing: true, echo: 'alive' })
})

void t.test('peering, calls and reverse sessions use the proxy, and local traffic does not', { skip }, async t => {
  const { unauthorized, ...rest } = await run('behind-proxy.js')
  t.match(unauthorized, /egress proxy 10.0.0.1:\d+ responded 407/)
  t.same(rest, { requests: ['west:hunter2 east.test:443', 'west:hunter2 198.51.100.1:443'], logsPassword: false })
})
