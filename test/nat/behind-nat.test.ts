// A cluster behind real NAT exports to one with a single open port, through a cut, a new public address and the replacement of every gateway.
import { join } from 'node:path'
import t from 'tap'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'
import { isDeep } from '../support/deep.ts'
import { loudly } from '../support/go-program.ts'
import { checkSpeed, isTimed } from '../support/speed.ts'

t.setTimeout(1_500_000)
const skip = loudly(missingForNetwork())

t.test('west may only dial out, and east has one open port', { skip }, async t => {
  let printed = ''
  await inOwnNetwork(join(import.meta.dirname, 'main.js'), [], text => (printed += text))
  for (const line of printed.trim().split('\n')) t.comment(line)
  const seen = Object.fromEntries(
    printed
      .trim()
      .split('\n')
      .map(line => JSON.parse(line) as [string, unknown]),
  )
  const calls = (app: string) => [`200 from ${app} for web`, '101', '200', 'grpc-status 0', 'echo']
  t.equal(seen['error'], undefined)
  const expected = {
    'a token of west': /only private addresses .* have it make the token/,
    'calls of east': calls('west'),
    'calls of west': calls('east'),
    'ways in east': 'out reverse, in direct',
    'ways in west': 'out direct, in reverse',
    why: /over the sessions that its gateways dial/,
    'denied, allowed, and failover of east': ['west', 'east'],
    'denied, allowed, and failover of west': ['east', 'west'],
    'new connections on a full link of 1 Mbit/s': Array.from({ length: 5 }, () => 'echo'),
    'connections after 45 s of silence': ['BEFORE AFTER', 'BEFORE AFTER'],
    ...(isDeep && {
      'connections after a quiet time': [' AGAIN', ' AGAIN'],
      'calls after a new address in a quiet time': ['200', 'echo', '200', 'echo'],
    }),
    'with both ways open': { direct: true, earlier: 'BEFORE AFTER' },
  }
  for (const [what, value] of Object.entries(expected)) t.match(seen[what], value, what)
  t.ok((seen['rate beside a reader that stands still'] as number) > (isTimed ? 0.9 : 0), 'calls pass a stalled reader')
  for (const what of ['ms after a cut of 70 s', 'ms after a new public address'])
    checkSpeed(t, what, (seen[what] as { reverse: number }).reverse, 1000)
  const replaced = Object.entries(seen).filter(([what]) => what.startsWith('replaced:')) as [string, { sent: number; first: string[] }][]
  t.equal(replaced.length, 4)
  for (const [what, { sent, first }] of replaced) t.same([sent > (isTimed ? 1000 : 100), first], [true, []], what)
})
