// The parsers and limits of calls by name.
import * as fc from 'fast-check'
import t from 'tap'
import { captureAddress } from '../../src/mesh/transparent.ts'
import { parseConnect } from '../../src/proxy/by-name/connect-request.ts'
import { Subscriptions } from '../../src/proxy/by-name/subscriptions.ts'
import { nameLimits, namesHeader, namesHeaders, parseNames } from '../../src/wire/name-subscriptions.ts'

const runs = { seed: 40, numRuns: process.env['ISTHMUS_DEEP'] === '1' ? 200_000 : 2000 }

t.test('a damaged CONNECT request gives a clean address or none, however it is split', async t => {
  const valid = fc.constantFrom('CONNECT a.b:443 HTTP/1.1\r\nHost: a\r\n\r\nrest', 'CONNECT [::1]:1 HTTP/1.0\n\n')
  let accepted = 0
  const property = fc.property(valid, fc.nat(40), fc.string({ unit: 'binary-ascii', maxLength: 3 }), fc.nat(45), (text, at, added, cut) => {
    const damaged = text.slice(0, at) + added + text.slice(at)
    const [whole, part] = [parseConnect(damaged), parseConnect(damaged.slice(0, cut))]
    if (part !== undefined && JSON.stringify(part) !== JSON.stringify(whole)) return false
    if (typeof whole?.request !== 'object') return true
    accepted += 1
    return /^[\w.:~-]+$/.test(whole.request.host) && whole.request.port > 0 && whole.request.port < 65_536
  })
  fc.assert(property, runs)
  t.ok(accepted > 100)
  t.equal(parseConnect(`CONNECT ${'a'.repeat(100_000)}`)?.request, 'malformed')
})

t.test('any name survives the header', async t => {
  const property = fc.property(fc.uniqueArray(fc.string({ unit: 'grapheme' })), names => {
    const header = namesHeaders(names)[namesHeader]
    return /^[!-~]*$/.test(header ?? '') && JSON.stringify(parseNames(header)) === JSON.stringify(names)
  })
  t.doesNotThrow(() => fc.assert(property, runs))
})

t.test('at the limit, the least recently used name is dropped', async t => {
  const subscriptions = new Subscriptions()
  const known = new Map(Array.from({ length: nameLimits.count }, (_, i) => [`s${i}`, { upstream: `s${i}` }]))
  for (const name of [...known.keys(), 's0', 'new']) subscriptions.use(name)
  const next = subscriptions.next(known)
  t.strictSame([next.length, ...['new', 's0', 's1'].map(name => next.includes(name))], [nameLimits.count, true, true, false])
})

t.test('the capture address of a service stays as installed rules have it', async t => {
  t.equal(captureAddress('web'), '127.93.111.138')
})
