// Facts that data before format 10 has only in a sentence become fields.
import t from 'tap'
import { migrateCheck, migrateToken } from '../../../../src/agent/state/catalog/text-migration.ts'
import { AclToken } from '../../../../src/mesh/acl/records.ts'
import { expiryOf, wasDenied } from '../../../../src/mesh/sharing/share-state.ts'

const stored = (key: string, record: object) => ({ key, value: Buffer.from(JSON.stringify(record)) })
const migrated = (key: string, record: object) => JSON.parse(Buffer.from(migrateCheck(stored(key, record)).value).toString())

await t.test("the migration derives a check's cause and accessor ID from its text", async t => {
  const output = 'The pod is terminating, and still serves'
  t.strictSame(migrated('check/a/b', { output }), { output, cause: { kind: 'pod-serving' } }, 'the cause')
  t.equal(migrated('check/a/b', { notes: 'Registered with the token 7' }).accessorId, '7', 'the accessor')
  for (const entry of [stored('check/a/b', { output, cause: { kind: 'unexplained' } }), stored('kv/a', { output })])
    t.equal(migrateCheck(entry), entry, `${entry.key} is not rewritten`)
})

await t.test("the migration derives a token's join token, host and pod from its text", async t => {
  const of = (description: string, fields = {}) => migrateToken(AclToken.parse({ description, ...fields }))
  const enrolled = 'enrolled with the join token j1, operator of "isthmus up" on b'
  t.has(of(enrolled), { joinTokenId: 'j1', joinedHost: 'b' }, 'from its description')
  t.has(of(enrolled, { joinedHost: 'c' }), { joinedHost: 'c' }, 'a stored field stays')
  const loginMeta = { pod: 'shop/api', uid: 'u' }
  t.strictSame(of(`token created via login: ${JSON.stringify(loginMeta)}`).loginMeta, loginMeta, 'the pod')
})

await t.test('the expiry of a share is also read from its description, which is all that a copy of the entry has', async t => {
  const description = 'expired at 2027-01-04T19:54:40Z (denied; GET)'
  t.equal(expiryOf({ action: 'deny', description }), '2027-01-04T19:54:40Z', 'the time')
  t.ok(wasDenied({ action: 'deny', description }), 'a further denial')
})
