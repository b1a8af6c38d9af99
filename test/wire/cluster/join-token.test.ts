/** The text of join tokens: what is written is read again, and anything else is refused with a reason that does not contain it. */
import t from 'tap'
import { MeshError } from '../../../src/lib/errors.ts'
import { decodeJoinToken, encodeJoinToken, joinTokenLimits, type JoinToken } from '../../../src/wire/cluster/join-token.ts'
import { Mint } from '../../support/mint.ts'
import * as fc from '../../support/fast-check.ts'

const runs = process.env['ISTHMUS_DEEP'] === '1' ? 30_000 : 1000
const secret = '0123456789ab.abcdefghijklmnopqrstuvwxyz012345'
const mint = new Mint()
const root = await mint.root('11111111-2222-3333-4444-555555555555.consul')
const leaf = await mint.leaf(root, { san: 'URI:spiffe://x.consul/agent/server/dc/dc1' })
const token: JoinToken = {
  secret,
  addresses: ['10.0.0.1:8300', '[2001:db8::1]:8300', 'server.example:8300'],
  datacenter: 'dc1',
  trustDomain: '11111111-2222-3333-4444-555555555555.consul',
  roots: [root.certPem],
}
const packed = (value: unknown) => Buffer.from(JSON.stringify(value)).toString('base64')
const fields = JSON.parse(Buffer.from(encodeJoinToken(token), 'base64').toString()) as Record<string, unknown>

/** Why a text is refused; undefined if it is read. */
function problemOf(text: string): string | undefined {
  try {
    return void decodeJoinToken(text)
  } catch (error) {
    if (!(error instanceof MeshError) || error.code !== 'invalid') throw error
    return error.message.replace('the join token cannot be used: ', '')
  }
}

void t.test('a token is read as it was written, also when it was broken into lines', async t => {
  const text = encodeJoinToken(token)
  t.same(decodeJoinToken(text), token)
  t.same(decodeJoinToken(`  ${text.replace(/.{64}/g, '$&\r\n')}\n`), token)
  t.same(decodeJoinToken(packed({ ...fields, Later: { a: 1 } })), token, 'members of later versions are ignored')
})

void t.test('every refusal says what is wrong', async t => {
  t.equal(problemOf(''), 'it is empty')
  t.equal(problemOf('/etc/join-token.txt'), 'it is not base64; if it is in a file, write @ before the name of the file')
  t.equal(problemOf('a'.repeat(joinTokenLimits.characters + 1)), 'it has more than 65536 characters')
  t.equal(problemOf(encodeJoinToken(token).slice(0, 400)), 'a part of it is missing')
  t.match(problemOf(packed({ EstablishmentSecret: 'x', CA: null })), /^it is a peering token, .* "isthmus join-token create"/)
  t.equal(problemOf(packed({ ...fields, ServerAddresses: ['10.0.0.1'] })), 'its ServerAddresses.0 is not an address with a port')
  t.equal(problemOf(packed({ ...fields, ServerAddresses: [':8300'] })), 'its ServerAddresses.0 is not an address with a port')
  t.equal(problemOf(packed({ ...fields, CA: ['-----BEGIN'] })), 'its CA.0 is no certificate')
  t.equal(problemOf(packed({ ...fields, CA: [leaf.certPem] })), 'its CA.0 is no certificate')
  t.equal(problemOf(packed({ ...fields, JoinSecret: 'short' })), 'its JoinSecret is not a join token secret')
  t.equal(problemOf(packed({ ...fields, TrustDomain: 'a/b' })), 'its TrustDomain is not a trust domain')
  t.match(problemOf(packed({ ...fields, CA: [] })), /^its CA /)
})

void t.test('any text is read whole or refused, and a refusal never contains the secret', async () => {
  const text = encodeJoinToken(token)
  const inner = JSON.stringify(fields)
  const damaged = fc
    .tuple(fc.nat(inner.length), fc.nat(40), fc.string({ maxLength: 40 }))
    .map(([at, gone, added]) => Buffer.from(inner.slice(0, at) + added + inner.slice(at + gone)).toString('base64'))
  const cut = fc.tuple(fc.nat(text.length), fc.nat(text.length)).map(([a, b]) => text.slice(Math.min(a, b), Math.max(a, b)))
  const shaped = fc.record(Object.fromEntries(Object.keys(fields).map(name => [name, fc.oneof(fc.constant(fields[name]), fc.jsonValue())])))
  await fc.assert(
    fc.property(fc.oneof(fc.string(), damaged, cut, shaped.map(packed), fc.json().map(packed)), input => {
      const problem = problemOf(input)
      if (problem !== undefined) return !problem.includes(secret) && !problem.includes('BEGIN')
      const read = decodeJoinToken(input)
      return JSON.stringify(decodeJoinToken(encodeJoinToken(read))) === JSON.stringify(read)
    }),
    { numRuns: runs },
  )
})
