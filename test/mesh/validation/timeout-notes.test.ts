// The notes for timeouts that are nanoseconds, or that a router or splitter replaces.
import t from 'tap'
import { entryNotes } from '../../../src/mesh/validation/entry-notes.ts'
import { checkConfigEntry } from '../../../src/mesh/validation/config-entry-check.ts'
import { resolverTimeoutNotes } from '../../../src/mesh/validation/timeout-notes.ts'
import { entryOf } from '../../support/chain-entries.ts'

const resolver = (more: object, Name = 'api') => entryOf({ Kind: 'service-resolver', Name, ...more })
const router = (...Routes: object[]) => entryOf({ Kind: 'service-router', Name: 'api', Routes })
const splitter = entryOf({ Kind: 'service-splitter', Name: 'api', Splits: [{ Weight: 100 }] })
const long = { RequestTimeout: '24h' }

t.test('a timeout under 1 ms has a note', async t => {
  const noted = (entry: ReturnType<typeof entryOf>) => entryNotes(entry).map(note => /^(\w+) is under 1 ms/.exec(note)?.[1])
  t.same(noted(resolver({ RequestTimeout: 3000, ConnectTimeout: 5 })), ['ConnectTimeout', 'RequestTimeout'])
  t.same(noted(router({ Destination: { IdleTimeout: 60 } }, { Destination: { IdleTimeout: 30 } }, {})), ['IdleTimeout'])
  const Rules = [{ Filters: { TimeoutFilter: { RequestTimeout: 3000 } } }]
  t.same(noted(entryOf({ Kind: 'http-route', Name: 'a', Rules })), ['RequestTimeout'])
  t.same(noted(resolver({ RequestTimeout: '1ms', ConnectTimeout: 0 })), [])
})

t.test('a PerTryTimeout that is not shorter than the request timeout causes a warning', async t => {
  const notes = (Destination: object) => entryNotes(router({}, { Destination }))
  t.match(notes({ PerTryTimeout: '20s' }), [/^PerTryTimeout of Routes\[1\] changes nothing/], 'the default timeout is shorter')
  t.match(notes({ PerTryTimeout: '2s', RequestTimeout: '2s' }), [/raise RequestTimeout$/], 'both are equal')
  t.same(notes({ PerTryTimeout: '2s' }), [], 'it is shorter than the default timeout')
  t.same(notes({ PerTryTimeout: '20s', RequestTimeout: '-1s' }), [], 'the request has no timeout')
})

t.test('a negative PerTryTimeout is refused', async t => {
  t.match(checkConfigEntry(router({ Destination: { PerTryTimeout: '-1s' } })), /PerTryTimeout cannot be negative/)
})

t.test("a resolver's RequestTimeout beside a router or splitter has a note, whichever is written last", async t => {
  const causes = (entry: ReturnType<typeof entryOf>, ...stored: ReturnType<typeof entryOf>[]) =>
    resolverTimeoutNotes(entry, () => stored).map(note => /changes nothing .* it has a service-(\w+)/.exec(note)?.[1])
  t.same(causes(resolver(long), router()), ['router'])
  t.same(causes(splitter, resolver(long)), ['splitter'])
  t.same(causes(router({ Match: { HTTP: { PathPrefix: '/a' } }, Destination: long }), resolver(long)), ['router'])
  t.same(causes(router({ Destination: long }), resolver(long)), [])
  t.same(causes(resolver({}), resolver(long), router()), [])
  t.same(causes(resolver(long, 'db'), router()), [])
})

t.test('the note names each setting that the routes lack, until they have them all', async t => {
  const remedy = (entry: ReturnType<typeof entryOf>, ...stored: ReturnType<typeof entryOf>[]) =>
    resolverTimeoutNotes(entry, () => stored)[0]?.replace(/^[^;]*; /, '')
  const setting = 'RequestTimeout = "24h0m0s"'
  const Match = { HTTP: { PathPrefix: '/a' } }
  const last = { Destination: long }
  t.equal(remedy(splitter, resolver(long)), `write a service-router with: Routes = [{ Destination = { ${setting} } }]`, 'a splitter')
  t.equal(remedy(router({ Match }, last), resolver(long)), `in the Destination of Routes[0], add: ${setting}`, 'a route without a timeout')
  t.equal(remedy(router({ Match, Destination: { Service: 'db' } }, last), resolver(long)), undefined, 'a route to another service')
  t.equal(remedy(resolver(long), router(last)), undefined, 'the same timeout in both entries')
  t.match(remedy(resolver({ RequestTimeout: '5s' }), router(last)), /set: RequestTimeout = "5s"$/, 'a change of the resolver alone')
})
