/** A CA that the company supplies, as one certificate or as an issuer in files below an anchor. */
import { X509Certificate } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import { CertificateAuthority, type CertificateAuthorityOptions } from '../../../../src/agent/identity/ca/authority.ts'
import { putConfiguration, readState } from '../../../../src/agent/identity/ca/ca-records.ts'
import { Tables } from '../../../../src/agent/state/catalog/tables/tables.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { caProblems } from '../../../../src/agent/operations/diagnostics/ca-problems.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { selfIssued } from '../../../../src/lib/tls/self-issued.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { needsOpenssl } from '../../../support/needs.ts'
import { until } from '../../../support/until.ts'
import { companyCa, writeIssuer, type CompanyCa } from './company-pki.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { certificatesOf, clusterId, trustDomain, verifies } from './scene.ts'

const skip = needsOpenssl()

const dayMs = 86_400_000
const uri = `subjectAltName=URI:spiffe://${trustDomain}`

async function scene(t: Test) {
  const [dir, clock, logger] = [temporaryDirectory('ca'), new FakeClock(Date.now() + 30_000), silentLogger()]
  const store = await openEmbeddedStore({ dir: undefined, logger, clock })
  const tables = await Tables.open(store)
  t.teardown(() => (tables.close(), store.close()))
  let ca: CertificateAuthority
  t.teardown(() => ca?.close())
  const open = async (options: Partial<CertificateAuthorityOptions> = {}) => {
    ca?.close()
    return (ca = await CertificateAuthority.open({ store, tables, datacenter: 'dc1', clock, logger, clusterId, ...options }))
  }
  const polled = (what: string, holds: () => unknown) => until(what, async () => (await clock.advance(5000), Boolean(await holds())))
  const chain = async () => (await ca.issueServerCertificate()).certPem
  const problems = () => [...caProblems(ca.condition, clock.nowMs())].map(each => `${each.severity ?? 'warning'}: ${each.text}`)
  const roots = () => ca.roots().value.roots
  return { dir, clock, store, open, polled, chain, problems, roots, corp: companyCa(dir, 'corp', { days: 3000 }) }
}

const supplied = ({ key, cert }: CompanyCa, more = {}) => ({ Config: { PrivateKey: key, RootCert: cert }, ...more })

void t.test('a supplied CA is never replaced; the operator is warned, and then it expires', { skip }, async t => {
  const { dir, clock, open, corp, problems, roots } = await scene(t)
  const ca = await open({ initialConfig: supplied(companyCa(dir, 'mesh', { parent: corp, extensions: [uri] })).Config })
  const on = async (day: number) => (clock.setWallClock(Date.now() + day * dayMs), await clock.advance(120_000), problems())
  t.same(await on(240), [], 'nothing is reported while a third of its life remains')
  t.match(await on(250), [/^warning: The root certificate of the CA expires in/])
  t.match(await on(363), [/^critical: .* new certificates are shorter than LeafCertTTL/])
  t.match(await on(366), [/^critical: The root certificate of the CA expired/])
  await t.rejects(ca.issueLeaf('api'), { message: /the CA expired at/ })
  await t.rejects(ca.rotate(), { message: /never replaced automatically/ })
  t.equal(roots().length, 1, 'no root was added')
})

void t.test('a restore that keeps the anchor but changes the trust domain renews all certificates', { skip }, async t => {
  const { dir, open, corp, store } = await scene(t)
  const ca = await open({ provider: 'files', initialConfig: writeIssuer(dir, corp, companyCa(dir, 'one', { parent: corp })) })
  await ca.issueLeaf('api')
  let isNotified = false
  ca.onRootsChanged(() => (isNotified = true))
  const restored = '22222222-2222-4333-8444-555555555555'
  await store.txn({ ops: [putConfiguration({ ...(await readState(store)).configuration, clusterId: restored })] })
  await t.resolves(until('the listeners are notified', async () => isNotified))
  t.match(new X509Certificate((await ca.issueLeaf('api')).certPem).subjectAltName, restored, 'no cached leaf is served')
})

void t.test('a CA with pathlen:0 does not cross-sign: its successor is staged', { skip }, async t => {
  const { dir, open, corp, chain, roots } = await scene(t)
  const [first, second] = ['first', 'second'].map(name => companyCa(dir, name, { parent: corp, pathLength: 0, extensions: [uri] }))
  const ca = await open({ initialConfig: supplied(first!).Config })
  await ca.setConfiguration(supplied(second!))
  const staged = () => roots().find(root => root.isStaged)
  t.equal(staged()?.rootCert, second!.cert, 'the successor is in the trust bundle')
  t.equal(ca.configuration().state?.['StagedRootID'], staged()!.id)
  t.ok(verifies(dir, first!.cert, await chain(), '-partial_chain'), 'the first one still signs')

  await ca.setConfiguration({ Config: { RootCert: first!.cert } })
  t.equal(roots().length, 1, 'naming the active root cancels the change, and the successor is no longer trusted')
  await t.rejects(ca.dropRoots(false), { message: /there is no former root/ })
  await ca.setConfiguration(supplied(second!))
  await ca.setConfiguration({ Config: ca.configuration().config, ForceWithoutCrossSigning: true })
  t.ok(verifies(dir, second!.cert, await chain(), '-partial_chain'), 'forcing activates it')
  t.equal(certificatesOf(await chain()).length, 1, 'without a cross-certificate')
})

void t.test('an issuer from files signs, and is renewed without a change of the trust bundle', { skip }, async t => {
  const { dir, open, corp, polled, chain, problems, roots } = await scene(t)
  const anchor = companyCa(dir, 'anchor', { parent: corp, days: 1000 })
  const middle = companyCa(dir, 'middle', { parent: anchor, days: 2 })
  const files = writeIssuer(dir, anchor, companyCa(dir, 'one', { parent: middle, pathLength: 0, days: 30 }), middle, anchor, corp)
  const ca = await open({ provider: 'files', initialConfig: files })
  let changes = 0
  ca.onRootsChanged(() => (changes += 1))
  t.same(
    roots().map(root => root.rootCert),
    [anchor.cert],
    'the anchor is the only root',
  )
  t.ok(verifies(dir, anchor.cert, await chain(), '-partial_chain'), 'openssl accepts the chain with the anchor alone')
  t.ok(verifies(dir, corp.cert, await chain()), "and with the company's root")
  t.equal((await ca.issueLeaf('api')).validBeforeMs, Date.parse(new X509Certificate(middle.cert).validTo), 'a leaf ends with its chain')
  t.match(problems().join(), 'every other CA below it can issue', 'a CA between the anchor and the issuer is reported')

  const two = companyCa(dir, 'two', { parent: anchor, pathLength: 0, days: 30 })
  writeFileSync(files.cert_file, two.cert)
  await polled('the mismatch is reported', () => problems().some(each => /key does not belong/.test(each)))
  t.ok(verifies(dir, corp.cert, await chain()), 'half of a renewal keeps the old issuer')
  writeFileSync(files.key_file, two.key)
  await polled('the new issuer signs', async () => (await chain()).includes(two.cert))
  await polled('no problem is left', () => problems().length === 0)
  t.equal(changes, 0, 'the roots have not changed')
  t.match([...caProblems(ca.condition, Date.now() + 700 * dayMs)].at(-1), { text: /^The anchor of the CA expires in/ }, 'in its last third')
})

void t.test('an anchor that is a root is reported until it is declared to be dedicated', { skip }, async t => {
  const { dir, open, corp, problems } = await scene(t)
  const files = writeIssuer(dir, corp, companyCa(dir, 'one', { parent: corp }))
  await open({ provider: 'files', initialConfig: files })
  t.match(problems(), [/^warning: The anchor of the CA is a root of your PKI/], 'it may have signed other CAs')
  await open({ provider: 'files', initialConfig: { ...files, dedicated_anchor: true } })
  t.same(problems(), [], 'the advised setting applies after a restart')
})

void t.test('a renewed issuer waits until it is valid for a peer whose clock is behind', { skip }, async t => {
  const { dir, clock, open, corp, polled, chain } = await scene(t)
  const [one, two] = ['one', 'two'].map(name => companyCa(dir, name, { parent: corp }))
  let looks = 0
  await open({ provider: 'files', initialConfig: writeIssuer(dir, corp, one!), clockLagMs: () => (looks++, 1_800_000) })
  writeIssuer(dir, corp, two!)
  await polled('the new files were read twice', () => looks >= 2)
  t.ok((await chain()).includes(one!.cert), 'the former issuer still signs')
  clock.setWallClock(clock.nowMs() + 1_800_000)
  await polled('the new one signs', async () => (await chain()).includes(two!.cert))
})

void t.test('an issuer that TLS would refuse is not stored', { skip }, async t => {
  const { dir, open, corp, polled, chain, problems } = await scene(t)
  const good = companyCa(dir, 'good', { parent: corp })
  await open({ provider: 'files', initialConfig: writeIssuer(dir, corp, good) })
  const leafOnly = companyCa(dir, 'leaf-only', { parent: corp, pathLength: 0 })
  const below = (name: string, ...extensions: string[]) => companyCa(dir, name, { parent: corp, extensions })
  const cases: [RegExp, CompanyCa, ...CompanyCa[]][] = [
    [/path length/i, companyCa(dir, 'deep', { parent: leafOnly }), leafOnly],
    [/permitted subtree/i, below('constrained', 'nameConstraints=critical,permitted;DNS:corp.example')],
    [/INVALID_PURPOSE/, below('servers-only', 'extendedKeyUsage=serverAuth')],
    [/ends at .*CN=stranger, which is not the anchor/, companyCa(dir, 'stranger')],
  ]
  for (const [reason, ...given] of cases) {
    writeIssuer(dir, corp, ...given)
    await polled(`${given[0].name} is refused: ${reason}`, () => reason.test(problems().join()))
    t.ok((await chain()).includes(good.cert), `${given[0].name}: the old issuer stays`)
  }
})

void t.test('a running cluster moves to an anchor under a cross-certificate, and to the next one by staging', { skip }, async t => {
  const { dir, clock, open, corp, polled, chain, roots, problems } = await scene(t)
  const builtIn = (await open()).roots().value.roots[0]!
  const files = writeIssuer(dir, corp, companyCa(dir, 'one', { parent: corp, pathLength: 0, days: 30 }))
  const ca = await open({ provider: 'files', initialConfig: files })
  await polled('the anchor is active', () => ca.roots().value.activeRootId !== builtIn.id)
  t.ok(verifies(dir, builtIn.rootCert, await chain()), 'a peer that knows only the former root accepts the leaves')
  t.equal(ca.configuration().provider, 'files')

  const next = companyCa(dir, 'next')
  writeIssuer(dir, next, companyCa(dir, 'two', { parent: next, pathLength: 0, days: 90 }))
  await polled('the next anchor is staged', () => roots().some(root => root.isStaged))
  t.ok(verifies(dir, corp.cert, await chain()), 'the old issuer still signs')
  const nowMs = clock.nowMs()
  clock.setWallClock(nowMs + 40 * dayMs)
  t.ok(verifies(dir, next.cert, await chain(), '-no_check_time'), 'once it has expired, the staged one does')
  clock.setWallClock(nowMs)
  t.ok(verifies(dir, corp.cert, await chain()), 'which a corrected clock undoes')

  await t.rejects(ca.dropRoots(false), { message: /is still active, because its successor is staged/ })
  await ca.dropRoots(true)
  t.same(
    roots().map(root => root.rootCert),
    [next.cert],
    'dropping the active root activates the staged one',
  )
  writeIssuer(dir, corp, companyCa(dir, 'stale', { parent: corp }))
  await polled('a dropped anchor does not return with stale files', () => /dropped as compromised/.test(problems().join()))
})

void t.test('the API cannot name files of the server', { skip }, async t => {
  const { dir, open, corp } = await scene(t)
  const files = writeIssuer(dir, corp, companyCa(dir, 'one', { parent: corp }))
  const builtIn = await open()
  await t.rejects(builtIn.setConfiguration({ Provider: 'files', Config: files }), { message: /cannot be set through the API/ })
  const vault = { Address: 'http://127.0.0.1:1', RootPKIPath: 'pki' }
  for (const AuthMethod of [{ Type: 'kubernetes' }, { Type: 'approle', Params: { role_id_file_path: files.key_file } }])
    await t.rejects(builtIn.setConfiguration({ Provider: 'vault', Config: { ...vault, AuthMethod } }), {
      message: /credential file can only/,
    })

  const ca = await open({ provider: 'files', initialConfig: files })
  await ca.rotate()
  const { provider: Provider, config } = ca.configuration()
  await t.rejects(ca.setConfiguration({ Provider, Config: { ...config, KeyFile: 'other' } }), { message: /KeyFile cannot be set/ })
  await t.rejects(ca.setConfiguration({ Config: {} }), { message: /Provider cannot be set/ })
  await ca.setConfiguration({ Provider, Config: { ...config, LeafCertTTL: '2h' } })
  t.equal(ca.leafTtlMs, 7_200_000, 'lifetimes can be changed')
})

void t.test("the company's CA outlives a lost key and a server without its settings", { skip }, async t => {
  const { dir, store, open, corp, polled, chain, problems, roots } = await scene(t)
  const options = { provider: 'files', initialConfig: writeIssuer(dir, corp, companyCa(dir, 'one', { parent: corp })) }
  await open(options)
  await store.txn({ ops: (await store.list('ca-key/')).entries.map(({ key }) => ({ op: 'delete', key })) })
  await open(options)
  t.ok(verifies(dir, corp.cert, await chain()), 'the key is read again')
  const ca = await open()
  await polled('the missing settings are reported', () => /uses the provider files, but this server does not/.test(problems().join()))
  t.equal(roots().length, 1, 'no other root was made')
  await ca.setConfiguration({})
  await polled('the advised return to the built-in CA works', () => problems().length === 0 && roots().some(root => root.isStaged))
})

void t.test('the self-issued form of an anchor verifies what the anchor does, and nothing else', { skip }, t => {
  const dir = temporaryDirectory('ca')
  const corp = companyCa(dir, 'corp')
  const anchor = companyCa(dir, 'anchor', { parent: corp, pathLength: 1 })
  const below = companyCa(dir, 'below', { parent: anchor })
  const deep = companyCa(dir, 'deep', { parent: below })
  const trusted = selfIssued(anchor.cert)
  t.notOk(verifies(dir, anchor.cert, below.cert), 'a verifier without partial chains refuses the anchor itself')
  t.ok(verifies(dir, trusted, below.cert), 'and accepts this form')
  t.notOk(verifies(dir, trusted, companyCa(dir, 'sibling', { parent: corp }).cert), 'other CAs of the company stay untrusted')
  t.notOk(
    verifies(dir, trusted, companyCa(dir, 'too-deep', { parent: deep }).cert + deep.cert + below.cert),
    'the path length still applies',
  )
  for (const text of [corp.cert, '', anchor.cert.slice(0, 100) + anchor.cert.slice(165), anchor.cert + corp.cert])
    t.equal(selfIssued(text), text)
  t.end()
})

void t.test('the import of a CA warns if open connections cannot follow all of its changes', { skip }, async t => {
  const { dir, open, corp } = await scene(t)
  const warnings: unknown[] = []
  const logger = Object.assign(Object.create(silentLogger()), { warn: (text: unknown) => warnings.push(text) })
  const ca = await open({ logger })
  await ca.setConfiguration(supplied(companyCa(dir, 'plain', { parent: corp, extensions: [uri] })))
  t.notMatch(String(warnings), 'Open connections', 'not for a CA without constraints')
  await ca.setConfiguration(
    supplied(companyCa(dir, 'narrow', { parent: corp, extensions: [uri, 'nameConstraints=excluded;DNS:corp.example'] })),
  )
  t.match(String(warnings), /Open connections close .* name constraints/)
})
