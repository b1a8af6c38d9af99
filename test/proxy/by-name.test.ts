// The parsers and limits of calls by name.
import t from 'tap'
import type { NameResource } from '../../src/mesh/snapshot/snapshot.ts'
import { captureAddress } from '../../src/mesh/plan/transparent.ts'
import { hostIn } from '../../src/proxy/capture/host-peek.ts'
import { Subscriptions } from '../../src/proxy/control/subscriptions.ts'
import { nameChange, nameLimits, namesHeader, namesHeaders, parseNames } from '../../src/wire/snapshots/name-subscriptions.ts'
import * as fc from '../support/fast-check.ts'

const runs = { seed: 40, numRuns: process.env['ISTHMUS_DEEP'] === '1' ? 200_000 : 2000 }

t.test('a damaged request gives a clean host or none, however it is split', async t => {
  const text = 'GET / HTTP/1.1\r\nHost: A.test:80\r\n\r\n\r\nHost: b'
  const property = fc.property(fc.nat(45), fc.string({ unit: 'binary-ascii', maxLength: 3 }), fc.nat(50), (at, added, cut) => {
    const damaged = Buffer.from(text.slice(0, at) + added + text.slice(at))
    const [whole, part = whole] = [hostIn(damaged), hostIn(damaged.subarray(0, cut))]
    return part === whole && /^[\w.-]*$/.test(whole ?? '')
  })
  await fc.assert(property, runs)
  t.strictSame(
    [text, `GET /${'a'.repeat(20_000)}`, '\0'].map(each => hostIn(Buffer.from(each))),
    ['a.test', '', ''],
  )
})

t.test('any name survives the header', async t => {
  const property = fc.property(fc.uniqueArray(fc.string({ unit: 'grapheme' })), names => {
    const header = namesHeaders(names)[namesHeader]
    return /^[!-~]*$/.test(header ?? '') && JSON.stringify(parseNames(header)) === JSON.stringify(names)
  })
  await t.resolves(fc.assert(property, runs))
})

t.test('at the limit, the least recently used name is dropped', async t => {
  const subscriptions = new Subscriptions()
  const known = new Map(Array.from({ length: nameLimits.count }, (_, i) => [`s${i}`, { upstream: `s${i}` }]))
  for (const name of [...known.keys(), 's0', 'new']) subscriptions.use(name)
  const next = subscriptions.next(known)
  t.equal(next.length, nameLimits.count, 'the number of names stays at the limit')
  t.equal(next.includes('new'), true, 'the new name is subscribed')
  t.equal(next.includes('s0'), true, 'the name that was used again stays')
  t.equal(next.includes('s1'), false, 'the least recently used name is dropped')
})

t.test('all addresses outside the mesh are remembered, but only the latest unknown names', async t => {
  const subscriptions = new Subscriptions()
  const refused = (reason: string) => Array.from({ length: 100 }, (_, i) => [`${reason}-${i}`, { refusal: { reason, text: '' } }] as const)
  const known = new Map([...refused('outside'), ...refused('unknown')])
  for (const name of known.keys()) subscriptions.use(name)
  const next = subscriptions.next(known)
  t.equal(next.filter(name => name.startsWith('outside')).length, 100, 'addresses')
  t.equal(next.filter(name => name.startsWith('unknown')).length, 64, 'unknown names')
})

t.test('requests that bring only refusals are rate limited', async t => {
  t.capture(performance, 'now', () => 0)
  const waitAfterRequests = (answer: NameResource) => {
    const [subscriptions, known] = [new Subscriptions(), new Map<string, NameResource>()]
    for (let i = 0; i < 60; i++) {
      subscriptions.use(`s${i}`)
      subscriptions.next(known)
      known.set(`s${i}`, answer)
    }
    return subscriptions.waitMs()
  }
  t.equal(waitAfterRequests({ upstream: 'api' }), 0, 'services never wait')
  t.ok(waitAfterRequests({ refusal: { reason: 'unknown', text: '' } }) > 0, 'unknown names do')
})

t.test('a change of names repeats those that have no answer', async t => {
  const change = nameChange('key', new Set(['kept', 'lost', 'old']), new Set(['kept', 'lost', 'new']), name => name !== 'lost')
  t.strictSame(change, { key: 'key', add: ['lost', 'new'], drop: ['old'] })
})

t.test('the capture address of a service stays as installed rules have it', async t => {
  t.equal(captureAddress('web'), '127.93.111.138')
})
