// A write that omits a restriction keeps the stored one.
import t from 'tap'
import { ServiceIntentions } from '../../../src/mesh/config/intention-entry.ts'
import { keepRestrictions } from '../../../src/mesh/validation/restrictions.ts'

const entryOf = (...sources: object[]) =>
  ServiceIntentions.parse({
    kind: 'service-intentions',
    name: 'api',
    sources: sources.map(each => ({ peer: 'east', action: 'allow', ...each })),
  })

t.test('sources whose names differ only in case keep their own expiry', async t => {
  const expiresAt = '2100-01-01T00:00:00Z'
  const stored = entryOf({ name: 'web', expiresAt }, { name: 'Web' })
  const { sources } = keepRestrictions(stored, entryOf({ name: 'web' }, { name: 'Web' })) as ServiceIntentions
  t.equal(sources[0]!.expiresAt, expiresAt, 'the expiry of web stays')
  t.notOk(sources[1]!.expiresAt, 'Web gets none')
})
