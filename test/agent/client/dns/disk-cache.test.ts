/** The names that DNS knows outlast a restart of the agent, for the same token. */
import { statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { NameCache } from '../../../../src/agent/client/dns/answer-cache.ts'
import { NameDiskCache } from '../../../../src/agent/client/dns/disk-cache.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { eventually } from '../../../support/until.ts'

const node = (address: string) => ({ node: 'n1', address, meta: null })
const learned = (address: string) => ({ value: node(address), version: `v${address}`, length: 9, session: 's', revision: 3 })

t.test('names are there after a restart, in the order of their use', async t => {
  const path = join(t.testdir(), 'client', 'names.json')
  const clock = new FakeClock()
  const open = (token = 'secret') => {
    const cache = new NameCache(() => undefined)
    const ages: number[] = []
    const updates = { cache, ageMs: 7000, restored: (ageMs: number) => void ages.push(ageMs) }
    return {
      cache,
      ages,
      kept: new NameDiskCache({ updates, path, secret: 'of this host', defaultToken: () => token, clock, logger: silentLogger() }),
    }
  }
  const { cache, kept } = open()
  for (const i of [1, 2, 3]) cache.set(`node//n${i}`, learned(`10.0.0.${i}`))
  cache.get('node//n1')
  void clock.advance(15_000)
  await eventually(() => statSync(path, { throwIfNoEntry: false })?.mode === 0o100600)
  t.same(cache.keys(), ['node//n1', 'node//n3', 'node//n2'])
  cache.set('service//api', { ...learned(''), value: [] })
  await kept.close()

  void clock.advance(60_000)
  const again = open()
  t.same(again.ages.map(Math.round), [67_000])
  t.same(again.cache.keys(), ['node//n1', 'node//n3', 'node//n2', 'service//api'])
  t.match(again.cache.get('node//n2'), { value: node('10.0.0.2'), version: 'v10.0.0.2' })
  t.same(open('other').cache.keys(), [])
  writeFileSync(path, '{"token":')
  t.same(open().cache.keys(), [])
})
