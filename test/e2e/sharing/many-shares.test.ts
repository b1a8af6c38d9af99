// With many shares, a sidecar receives only the changed ones. It must apply them to the right caller, and keep the others.
import t from 'tap'
import { guestsPath } from '../../../src/wire/sharing/guests.ts'
import { domain, startGuestScene } from '../../support/scenes/guest-scene.ts'
import { issue } from '../../support/partner-pki.ts'

const scene = await startGuestScene()
t.teardown(() => scene.stop())
const { west, must, call, hold, release } = scene
const web = issue('web')
const guests = Array.from({ length: 41 }, (_, i) => `g${i}`)
await west.api('PUT', '/v1/config', { Kind: 'mesh', Guests: { Domain: domain } })
for (const name of guests) await west.api('PUT', `${guestsPath}/${name}`, { Callers: [{ Name: 'web', Certificates: [web.cert] }] })
await must(['share api', ...guests.slice(0, -1).map(each => `--with web@${each}`)].join(' '))

async function refusedGuests(): Promise<string[]> {
  const statuses = await Promise.all(guests.map(async each => (await call(`api--${each}`, web)).status))
  return guests.filter((_, i) => statuses[i] !== 200)
}

t.test('a change for one guest applies to that guest alone', async t => {
  t.strictSame(await refusedGuests(), ['g40'], 'before its share')
  await must('share api --with web@g40')
  t.strictSame(await refusedGuests(), [], 'after its share')
  const [kept, revoked] = [await hold('api--g19', web), await hold('api--g20', web)]
  await must('share api --with web@g20 --path /v1')
  t.strictSame(await refusedGuests(), ['g20'], 'after the sidecar has got a narrower share')
  await must('unshare api --with web@g3')
  t.strictSame(await refusedGuests(), ['g3', 'g20'], 'after a revocation')
  release()
  t.equal(await revoked.ended, 'cut', 'the request that lost its permission')
  t.equal(await kept.ended, 'begun and ended', 'the request of the guest beside it')
})
