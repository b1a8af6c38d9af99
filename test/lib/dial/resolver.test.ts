/** The DNS cache, with lookups that the test completes. test/egress runs it over the system resolver. */
import t from 'tap'
import { CachingResolver, resolverLimits } from '../../../src/lib/dial/resolver.ts'
import { FakeClock, settle } from '../../support/fake-clock.ts'

function scene() {
  const clock = new FakeClock()
  const pending: { name: string; resolve(addresses: string[]): void; reject(error: Error): void }[] = []
  const resolver = new CachingResolver(clock, name => new Promise((resolve, reject) => pending.push({ name, resolve, reject })))
  /** Completes the oldest lookup with addresses or an error code. */
  const answer = async (result: string[] | string) => {
    await settle()
    if (typeof result === 'string') pending.shift()!.reject(Object.assign(new Error(result), { code: result }))
    else pending.shift()!.resolve(result)
    await settle()
  }
  const lookUp = async (name: string, result: string[] | string) => (await Promise.all([resolver.resolve(name), answer(result)]))[0]
  return { clock, pending, resolver, answer, lookUp }
}

void t.test('lookups are coalesced, and cached until the TTL', async t => {
  const { clock, pending, resolver, answer, lookUp } = scene()
  const all = Promise.all(Array.from({ length: 100 }, () => resolver.resolve('a')))
  t.equal(pending.length, 1)
  await answer(['::1', '::2', '127.0.0.1', '::1'])
  t.same((await all)[99], ['::1', '127.0.0.1', '::2'])
  await clock.advance(resolverLimits.ttlMs - 1)
  await resolver.resolve('a')
  t.equal(pending.length, 0)
  await clock.advance(1)
  t.same(await lookUp('a', ['127.0.0.2']), ['127.0.0.2'])
})

void t.test('stale addresses are served until the resolver denies the name', async t => {
  const { clock, resolver, answer, lookUp } = scene()
  await lookUp('a', ['::1'])
  await clock.advance(resolverLimits.ttlMs)
  const first = resolver.resolve('a')
  await clock.advance(resolverLimits.staleAfterMs)
  t.same([await first, await resolver.resolve('a')], [['::1'], ['::1']], 'silent')
  await answer('EAI_AGAIN')
  await clock.advance(86_400_000)
  t.same(await resolver.resolve('a'), ['::1'], 'failing')
  await answer('ENOTFOUND')
  await t.rejects(resolver.resolve('a'), { code: 'ENOTFOUND' })
  await clock.advance(resolverLimits.retryMs)
  t.same(await lookUp('a', ['::2']), ['::2'])
})

void t.test('unanswered names share one thread', async t => {
  const { clock, pending, resolver, lookUp } = scene()
  for (const name of 'abc') await t.rejects(lookUp(name, 'EAI_AGAIN'))
  await clock.advance(resolverLimits.retryMs)
  for (const name of 'abcd') void resolver.resolve(name)
  await settle()
  t.same(pending.map(each => each.name).sort(), ['a', 'd'])
})
