/** A root supplied by the operator (PrivateKey, RootCert): it is checked and cross-signed by the old root, and its key is never shown. */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { CertificateAuthority } from '../../../../src/agent/identity/ca/authority.ts'
import { Tables } from '../../../../src/agent/state/catalog/tables/tables.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { certificatesOf, openCa, trustDomain, verifies } from './scene.ts'

const kinds = {
  'EC P-256': ['-algorithm', 'EC', '-pkeyopt', 'ec_paramgen_curve:P-256'],
  'EC P-384': ['-algorithm', 'EC', '-pkeyopt', 'ec_paramgen_curve:P-384'],
  'RSA 2048': ['-algorithm', 'RSA', '-pkeyopt', 'rsa_keygen_bits:2048'],
} as const

interface Made {
  PrivateKey: string
  RootCert: string
}

/** A root as openssl makes it: a subject of several parts, another kind of key identifier, a long serial number. */
function own(dir: string, options: { kind?: keyof typeof kinds; uri?: string; more?: string[]; ca?: boolean } = {}): Made {
  const { kind = 'EC P-256', uri = `spiffe://${trustDomain}`, more = ['-days', '400'], ca = true } = options
  const [key, certificate] = [join(dir, 'own.key'), join(dir, 'own.crt')]
  execFileSync('openssl', ['genpkey', ...kinds[kind], '-out', key], { stdio: 'pipe' })
  const extensions = [
    `basicConstraints=critical,CA:${ca ? 'TRUE' : 'FALSE'}`,
    'keyUsage=critical,keyCertSign,cRLSign',
    ...(uri === '' ? [] : [`subjectAltName=URI:${uri}`]),
  ].flatMap(each => ['-addext', each])
  const subject = '/C=DE/O=Example & Söhne/CN=Example Mesh Root'
  const args = ['req', '-x509', '-new', '-utf8', '-key', key, '-subj', subject, '-sha256', ...more, ...extensions, '-out', certificate]
  execFileSync('openssl', args, { stdio: 'pipe' })
  return { PrivateKey: readFileSync(key, 'utf8'), RootCert: readFileSync(certificate, 'utf8') }
}

const rootsOf = (ca: CertificateAuthority) => ca.roots().value

for (const kind of Object.keys(kinds) as (keyof typeof kinds)[]) {
  void t.test(`a root of one's own (${kind}) signs, and its leaves lead to the old root too`, async t => {
    const { ca, dir } = await openCa(t)
    const old = rootsOf(ca).roots[0]!
    const made = own(dir, { kind })
    await ca.setConfiguration({ Config: made })
    const { roots, activeRootId } = rootsOf(ca)
    const active = roots.find(root => root.id === activeRootId)!
    t.same(active.rootCert.trim(), made.RootCert.trim(), 'the imported root is active')
    t.same(roots.length, 2, 'the old root is kept')
    t.same(
      `${active.privateKeyType} ${active.privateKeyBits}`,
      { 'EC P-256': 'ec 256', 'EC P-384': 'ec 384', 'RSA 2048': 'rsa 2048' }[kind],
    )
    const leaf = await ca.issueLeaf('api')
    t.equal(certificatesOf(leaf.certPem).length, 2, 'the leaf and the certificate by which the old root vouches')
    t.ok(verifies(dir, made.RootCert, leaf.certPem), 'with the new root')
    t.ok(verifies(dir, old.rootCert, leaf.certPem), 'with the old root')
    await ca.setConfiguration({ Config: {} })
    const back = await ca.issueLeaf('web')
    t.not(rootsOf(ca).activeRootId, activeRootId, 'without one the CA makes a root again')
    t.ok(verifies(dir, made.RootCert, back.certPem), 'for which that one vouches')
  })
}

void t.test('the key is shown nowhere and lies under the secret prefix alone; what is read can be written back', async t => {
  const { ca, store, dir } = await openCa(t)
  const made = own(dir)
  await ca.setConfiguration({ Config: { ...made, LeafCertTTL: '24h' } })
  const { config } = ca.configuration()
  t.same(Object.keys(config).sort(), ['LeafCertTTL', 'RootCert'])
  const { activeRootId } = rootsOf(ca)
  await ca.setConfiguration({ Config: { ...config, LeafCertTTL: '48h' } })
  t.same(rootsOf(ca).activeRootId, activeRootId, 'writing the configuration back does not rotate the root')
  t.same(ca.configuration().config['LeafCertTTL'], '48h', 'the new leaf lifetime is stored')
  await ca.setConfiguration({ Config: made })
  t.equal(rootsOf(ca).activeRootId, activeRootId, 'the same pair again changes nothing')
  const { entries } = await store.list('')
  const holding = entries.filter(({ value }) => Buffer.from(value).toString().includes('PRIVATE KEY')).map(({ key }) => key.split('/')[0])
  t.same([...new Set(holding)], ['ca-key'], 'private keys are stored only under ca-key')
})

void t.test('a key without a certificate gets one made for it', async t => {
  const { ca, dir } = await openCa(t)
  await ca.setConfiguration({ Config: { PrivateKey: own(dir, { kind: 'RSA 2048' }).PrivateKey } })
  const active = rootsOf(ca).roots.find(root => root.active)!
  t.same(active.privateKeyType, 'rsa', 'the root has the type of the given key')
  t.same(active.privateKeyBits, 2048, 'the root has the size of the given key')
  t.ok(verifies(dir, active.rootCert, (await ca.issueLeaf('api')).certPem))
})

void t.test('a pair that proxies would refuse is refused, with what to do and without the key', async t => {
  const { ca, dir } = await openCa(t)
  const before = rootsOf(ca).activeRootId
  const good = own(dir)
  const other = own(dir)
  const encrypted = execFileSync('openssl', ['pkey', '-aes256', '-passout', 'pass:x'], { input: good.PrivateKey, encoding: 'utf8' })
  const ed25519 = execFileSync('openssl', ['genpkey', '-algorithm', 'ED25519'], { encoding: 'utf8' })
  const cases: [Partial<Made>, RegExp][] = [
    [{ RootCert: good.RootCert }, /^error configuring provider: must provide a private key when providing a root cert$/],
    [{ PrivateKey: other.PrivateKey, RootCert: good.RootCert }, /PrivateKey is not the key of RootCert/],
    [{ PrivateKey: 'x' }, /PrivateKey cannot be read: give one PEM block PRIVATE KEY/],
    [{ PrivateKey: encrypted, RootCert: good.RootCert }, /it is encrypted; decrypt it first/],
    [{ PrivateKey: ed25519 }, /of a kind that is not supported; use EC .* or RSA/],
    [{ ...good, RootCert: good.RootCert + other.RootCert }, /RootCert has 2 PEM blocks/],
    [own(dir, { ca: false }), /RootCert is not the certificate of a CA/],
    [own(dir, { uri: '' }), /RootCert must name this cluster as its only URI, spiffe:\/\/11111111-.* it has none$/],
    [own(dir, { uri: 'spiffe://other.consul' }), /it has spiffe:\/\/other\.consul$/],
  ]
  for (const [config, message] of cases) {
    const refused = await ca.setConfiguration({ Config: config }).then(
      () => 'taken',
      (error: Error) => error.message,
    )
    t.match(refused, message)
    t.notMatch(refused, /BEGIN|MII/)
  }
  t.equal(rootsOf(ca).activeRootId, before)
})

void t.test('a root that is about to end is refused, and one that has', async t => {
  const made = own(temporaryDirectory('ca'))
  for (const [days, message] of [
    [396, /RootCert expires on .* before the leaf certificates/],
    [401, /RootCert expired on /],
    [-1, /RootCert is not valid before /],
  ] as const) {
    const { ca } = await openCa(t, { nowMs: Date.now() + days * 86_400_000 })
    await t.rejects(ca.setConfiguration({ Config: made }), { message })
  }
})

void t.test('a new cluster starts with the root of its configuration file, and takes its id from it', async t => {
  const store = await openEmbeddedStore({ dir: undefined, logger: silentLogger() })
  const tables = await Tables.open(store)
  const made = own(temporaryDirectory('ca'))
  const open = (config: Record<string, unknown>) =>
    CertificateAuthority.open({ store, tables, datacenter: 'dc1', logger: silentLogger(), initialConfig: config })
  const file = { private_key: made.PrivateKey, root_cert: made.RootCert, leaf_cert_ttl: '24h' }
  const first = await open(file)
  t.same(first.trustDomain, trustDomain, 'the trust domain comes from the configured root')
  t.same(
    rootsOf(first).roots.map(root => root.rootCert.trim()),
    [made.RootCert.trim()],
    'the configured root is the only one',
  )
  t.equal(first.configuration().config['LeafCertTTL'], '24h')
  first.close()
  for (const config of [{}, { private_key: 'malformed' }]) {
    const again = await open(config)
    t.equal(rootsOf(again).activeRootId, rootsOf(first).activeRootId, 'which it keeps')
    again.close()
  }
  await teardown(t, first, tables, store)
})

async function teardown(_t: Test, ca: CertificateAuthority, tables: Tables, store: { close(): Promise<void> }): Promise<void> {
  ca.close()
  tables.close()
  await store.close()
}
