// The path validation of RFC 5280 for callers that a guest's CA identifies: one accepted and one refused chain for each kind of check.
import { Agent } from 'node:https'
import t from 'tap'
import * as der from '../../../src/lib/tls/der.ts'
import { certificateBlocks } from '../../../src/lib/tls/pem.ts'
import { domain, startGuestScene } from '../../support/scenes/guest-scene.ts'
import { dayMs, extension, generalName, issue, type Issued, type IssueOptions } from '../../support/partner-pki.ts'

const scene = await startGuestScene()
t.teardown(() => scene.stop())
const root = issue('root', { isCa: true })
await scene.must(`guest create acme --domain ${domain} --ca @${scene.file(root.cert)} --caller billing=billing.acme.example`)
await scene.must('share api --with billing@acme')

const ca = (options: IssueOptions = {}, subject = 'issuing') => issue(subject, { isCa: true, issuer: root, ...options })
const leaf = (issuer = ca(), options: IssueOptions = {}) => issue('billing', { issuer, names: ['billing.acme.example'], ...options })
const wrongKey = (issuer: Issued) => ({ ...issuer, privateKey: issue('other').privateKey })
const expired = { notBeforeMs: Date.now() - 2 * dayMs, notAfterMs: Date.now() - dayMs }
const future = { notBeforeMs: Date.now() + dayMs }
const keyUsage = (bit: number) => ({ extensions: [extension('2.5.29.15', true, der.bits(Buffer.of(0x80 >> bit), 7 - bit))] })
const [digitalSignature, keyEncipherment, keyCertSign] = [0, 2, 5]
const constraint = (subtrees: number, name: string) => ({
  extensions: [extension('2.5.29.30', true, der.sequence(der.explicit(subtrees, der.sequence(generalName(name)))))],
})
const [permitted, excluded] = [0, 1]
const unknown = (isCritical: boolean) => ({ extensions: [extension('2.999.1', isCritical, der.nothing())] })
const below = (pathLength: number) => leaf(ca({ issuer: ca({ pathLength }) }, 'second'))

const kinds: Record<string, { accepted: Issued; refused: Record<string, Issued> }> = {
  signature: {
    accepted: leaf(),
    refused: { "the leaf's is wrong": leaf(wrongKey(ca())), "the intermediate's is wrong": leaf(ca({ issuer: wrongKey(root) })) },
  },
  validity: {
    accepted: leaf(ca(), { notAfterMs: Date.UTC(2051, 0) }),
    refused: {
      'the leaf has expired': leaf(ca(), expired),
      'the leaf is not valid yet': leaf(ca(), future),
      'the intermediate has expired': leaf(ca(expired)),
      'the intermediate is not valid yet': leaf(ca(future)),
    },
  },
  'name chaining': {
    accepted: leaf({ ...ca(), subject: 'ISSUING' }),
    refused: { 'the issuer has another name': leaf({ ...ca(), subject: 'other' }) },
  },
  'basic constraints': { accepted: leaf(ca(), { isCa: true }), refused: { 'the issuer is no CA': leaf(ca({ isCa: false })) } },
  'path length': { accepted: below(1), refused: { 'the path is too long': below(0) } },
  'key usage': {
    accepted: leaf(ca(keyUsage(keyCertSign)), keyUsage(digitalSignature)),
    refused: {
      'the issuer may not sign certificates': leaf(ca(keyUsage(digitalSignature))),
      'the leaf may not sign': leaf(ca(), keyUsage(keyEncipherment)),
    },
  },
  'name constraints': {
    accepted: leaf(ca(constraint(permitted, 'acme.example'))),
    refused: {
      'the name is not permitted': leaf(ca(constraint(permitted, 'other.example'))),
      'the name is excluded': leaf(ca(constraint(excluded, 'acme.example'))),
    },
  },
  'unknown extensions': {
    accepted: leaf(ca(unknown(false)), unknown(false)),
    refused: { 'a critical one in the leaf': leaf(ca(), unknown(true)), 'a critical one in the intermediate': leaf(ca(unknown(true))) },
  },
}

await t.test('a client is accepted as soon as its chain is repaired', async t => {
  const whole = leaf(ca({ issuer: ca() }, 'second'))
  const broken = { ...whole, cert: certificateBlocks(whole.cert).slice(0, 2).join('\n') }
  for (const _ of [1, 2, 3]) t.equal((await scene.call('api--acme', broken)).status, 403, 'an intermediate is missing')
  t.equal((await scene.call('api--acme', whole)).status, 200, 'the client sends it')

  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  const next = issue('next root', { isCa: true })
  const early = leaf(next)
  t.equal((await scene.call('api--acme', early, { agent })).status, 403, 'the CA is not registered')
  await scene.must(`guest update acme --ca @${scene.file(next.cert)}`)
  t.equal(
    (await scene.call('api--acme', early, { agent })).status,
    200,
    'the operator registers it, and the refused connection is not reused',
  )
})

for (const [kind, { accepted, refused }] of Object.entries(kinds))
  await t.test(kind, async t => {
    t.equal((await scene.call('api--acme', accepted)).status, 200, 'a valid chain is accepted')
    for (const [what, as] of Object.entries(refused)) t.equal((await scene.call('api--acme', as)).status, 403, `refused: ${what}`)
  })
