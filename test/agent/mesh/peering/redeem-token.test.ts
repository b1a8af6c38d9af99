/** A token names several servers, and is redeemed while any of them answers. */
import t from 'tap'
import { redeemToken } from '../../../../src/agent/mesh/peering/redeem-token.ts'
import type { PeerTransport } from '../../../../src/agent/mesh/peering/transport.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import type { PeeringToken } from '../../../../src/mesh/peering/peering-token.ts'

// The timers of the clock do not keep a process alive.
const alive = setInterval(() => {}, 1000)
t.teardown(() => clearInterval(alive))

/** Every server but `living` is silent until the call times out. */
function redeem(serverAddresses: string[], living: string): { asked: string[]; secret: Promise<string> } {
  const asked: string[] = []
  let nowMs = 0
  const exchange: PeerTransport['exchange'] = async ({ address }, _request, timeoutMs) => {
    asked.push(address)
    if (address === living) return { ok: true, streamSecret: 'secret' }
    nowMs += timeoutMs
    return { ok: false, status: { code: 4, message: 'deadline exceeded' } }
  }
  const token = { serverAddresses, manualServerAddresses: [], ca: [] } as unknown as PeeringToken
  const clock = { ...systemClock, monotonicMs: () => nowMs }
  return { asked, secret: redeemToken(token, [], { transport: { exchange } as PeerTransport, clock, random: () => 0 }) }
}

void t.test('silent servers do not use up the time of the next one', async t => {
  const { asked, secret } = redeem(['a:1', 'b:1', 'c:1'], 'c:1')
  t.equal(await secret, 'secret')
  t.same(asked, ['a:1', 'b:1', 'c:1'])
})

void t.test('a token with many silent addresses fails after five of them', async t => {
  const { asked, secret } = redeem(
    Array.from({ length: 100 }, (_, i) => `host-${i}:1`),
    '',
  )
  await t.rejects(secret, /5 errors occurred/)
  t.equal(asked.length, 5)
})
