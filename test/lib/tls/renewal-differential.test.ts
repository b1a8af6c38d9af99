// The checks of a renewed certificate agree with a real handshake of this Node, on generated chains.
import { execFileSync } from 'node:child_process'
import { sign, X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { duplexPair } from 'node:stream'
import { connect, createServer, type TLSSocket } from 'node:tls'
import t from 'tap'
import { trustedPath } from '../../../src/lib/tls/certificate-chain.ts'
import { bits, decode, encode, membersOf, pem, sequence } from '../../../src/lib/tls/der.ts'
import { renewalCaveat, restrictionProblem, type Purpose } from '../../../src/lib/tls/path-restrictions.ts'
import { trustIntermediates, trustOnly } from '../../../src/lib/tls/tls-trust.ts'
import * as fc from '../../support/fast-check.ts'
import { needsOpenssl } from '../../support/needs.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

const skip = needsOpenssl()
const cwd = temporaryDirectory('chains')
const openssl = (args: string) => execFileSync('openssl', args.trim().split(/ +/), { cwd, stdio: 'pipe' })
const read = (name: string) => readFileSync(join(cwd, name), 'utf8')

const curve = (name: string) => `EC -pkeyopt ec_paramgen_curve:${name}`
const keys = {
  p256: curve('P-256'),
  p224: curve('P-224'),
  p192: curve('P-192'),
  brainpool: curve('brainpoolP384r1'),
  explicit: `${curve('P-256')} -pkeyopt ec_param_enc:explicit`,
  rsa: 'RSA -pkeyopt rsa_keygen_bits:2048',
  rsa1024: 'RSA -pkeyopt rsa_keygen_bits:1024',
  pss: 'RSA-PSS -pkeyopt rsa_keygen_bits:2048',
  ed25519: 'ED25519',
  ed448: 'ED448',
}
const digests = ['sha256', 'sha1', 'sha224', 'sha512']
const extensions = [
  'keyUsage=critical,keyCertSign',
  'extendedKeyUsage=serverAuth',
  'extendedKeyUsage=serverAuth,clientAuth',
  'certificatePolicies=critical,1.2.3',
  'policyConstraints=critical,requireExplicitPolicy:0',
  'nameConstraints=critical,permitted;URI:east.consul',
  'nameConstraints=critical,permitted;URI:west.consul',
  '1.2.3.4=critical,ASN1:NULL',
]

/** A CA, and how it signs the certificate below it. */
interface Ca {
  key?: keyof typeof keys
  digest?: string
  usesPss?: boolean
  pathLength?: number | undefined
  extension?: string | undefined
}

const generated = new Set<string>()

function keyFile(kind: keyof typeof keys, depth: number): string {
  const file = `${kind}-${depth}.key`
  if (!generated.has(file)) openssl(`genpkey -algorithm ${keys[kind]} -out ${file}`)
  generated.add(file)
  return file
}

/** Returns the chain of a leaf below these CAs, leaf first. `cas` begins with the root. */
function issue(cas: readonly Ca[]): string[] {
  writeFileSync(join(cwd, 'empty'), '')
  const chain: string[] = []
  for (const [depth, own] of [...cas, undefined].entries()) {
    const { key = 'p256', digest = 'sha256', usesPss } = cas[Math.max(depth - 1, 0)]!
    const padding = usesPss && key.startsWith('rsa') && digest !== 'sha512' ? '-sigopt rsa_padding_mode:pss' : ''
    const signer = depth === 0 ? '' : `-CA ${depth - 1} -CAkey ${keyFile(key, depth - 1)}`
    const added = own
      ? [`basicConstraints=critical,CA:true${own.pathLength === undefined ? '' : `,pathlen:${own.pathLength}`}`, own.extension ?? []].flat()
      : ['subjectAltName=URI:spiffe://east.consul/web']
    const flags = `${key.startsWith('ed') ? '' : `-${digest}`} ${padding} ${signer} ${added.map(each => `-addext ${each}`).join(' ')}`
    openssl(`req -x509 -config empty -subj /O=${depth} -key ${keyFile(own?.key ?? 'p256', depth)} -out ${depth} ${flags}`)
    chain.unshift(read(String(depth)))
  }
  return chain
}

/** The presenting end has the lowest security level, so that only the other end can refuse. */
async function handshakeAccepts(presented: string[], anchor: string, key: string, purpose: Purpose): Promise<boolean> {
  const presenting = { cert: presented.join(''), key, ciphers: 'DEFAULT:@SECLEVEL=0', ca: [] }
  const plain = { cert: read('plain'), key: read('plain.key') }
  const [ofClient, ofServer] = purpose === 'clientAuth' ? [presenting, { ...plain, ...trustOnly(anchor) }] : [trustOnly(anchor), presenting]
  const [near, far] = duplexPair()
  const server = createServer({ ...ofServer, requestCert: purpose === 'clientAuth', rejectUnauthorized: false })
  trustIntermediates(server)
  const accepted = once(server, 'secureConnection') as Promise<[TLSSocket]>
  server.emit('connection', far)
  const client = connect({ ...ofClient, socket: near, rejectUnauthorized: false, checkServerIdentity: () => undefined })
  const [[atServer]] = await Promise.all([accepted, once(client, 'secureConnect')])
  for (const socket of [client, atServer]) socket.on('error', () => {}).destroy()
  return (purpose === 'clientAuth' ? atServer : client).authorized
}

/** The renewal follows a certificate of a CA without restrictions. A handshake also needs `trustedPath`, as in `authenticate`. */
async function verdicts(chain: string[], key: string, purpose: Purpose = 'clientAuth') {
  const parsed = chain.map(each => new X509Certificate(each))
  const path = trustedPath(parsed.slice(0, -1), parsed.slice(-1), Date.now())
  return {
    handshake: path !== undefined && (await handshakeAccepts(chain.slice(0, -1), chain.at(-1)!, key, purpose)),
    renewal: path !== undefined && restrictionProblem(path, purpose, []) === undefined,
    isWarned: renewalCaveat(parsed.slice(1)) !== undefined,
  }
}

const verdictsOf = (cas: readonly Ca[]) => verdicts(issue(cas), read(keyFile('p256', cas.length)))
const accepted = { handshake: true, renewal: true, isWarned: false }

if (!skip) openssl(`req -x509 -nodes -newkey ${curve('P-256').replace('EC', 'ec')} -subj /O=plain -out plain -keyout plain.key`)

t.test("the algorithms of companies' CAs are accepted by both", { skip }, async t => {
  const anchors: Ca[] = [{ key: 'rsa', usesPss: true }, { key: 'pss' }, { key: 'ed25519' }, { key: 'ed448' }, { key: 'brainpool' }]
  for (const anchor of anchors) t.strictSame(await verdictsOf([anchor, {}]), accepted, JSON.stringify(anchor))
})

t.test('explicit curve parameters are refused by both', { skip }, async t => {
  t.match(await verdictsOf([{}, { key: 'explicit' }]), { handshake: false, renewal: false })
})

t.test('a malformed time is accepted only if a handshake accepts it', { skip }, async t => {
  const [leaf, root] = issue([{}]) as [string, string]
  const withEnd = (type: number, value: string) => {
    const [signed, algorithm] = membersOf(decode(new X509Certificate(leaf).raw), 'sequence')!
    Object.assign(membersOf(membersOf(signed, 'sequence')![4], 'sequence')![1]!, { type, value })
    const signature = sign('sha256', encode(signed!), read(keyFile('p256', 0)))
    return verdicts([pem('CERTIFICATE', encode(sequence(signed!, algorithm!, bits(signature)))), root], read(keyFile('p256', 1)))
  }
  t.strictSame(await withEnd(23, '491231235959Z'), accepted, 'a well-formed time')
  for (const [type, value] of [
    [23, '491231235959+0100'],
    [24, '20991231235959.5Z'],
  ] as const)
    t.match(await withEnd(type, value), { handshake: false, renewal: false }, value)
})

t.test('a renewal is never laxer than a handshake, and stricter only for a CA with a warning', { skip }, async () => {
  const usually = <T>(usual: T, ...others: T[]) => fc.oneof(fc.constant(usual), fc.constantFrom(...others))
  const ca = fc.record({
    key: usually<keyof typeof keys>('p256', ...(Object.keys(keys) as (keyof typeof keys)[])),
    digest: usually('sha256', ...digests),
    usesPss: fc.boolean(),
    pathLength: usually<number | undefined>(undefined, 0, 1, 256),
    extension: usually<string | undefined>(undefined, ...extensions),
  })
  const purposes = fc.constantFrom<Purpose>('clientAuth', 'serverAuth')
  const property = fc.asyncProperty(
    fc.array(ca, { minLength: 1, maxLength: 3 }),
    fc.boolean(),
    purposes,
    async (cas, hidesRoot, purpose) => {
      // Without the root, the anchor is an intermediate CA.
      const chain = issue(cas).slice(0, hidesRoot && cas.length > 1 ? -1 : undefined)
      const { handshake, renewal, isWarned } = await verdicts(chain, read(keyFile('p256', cas.length)), purpose)
      return renewal === handshake || (handshake && isWarned)
    },
  )
  await fc.assert(property, { numRuns: process.env['ISTHMUS_DEEP'] ? 600 : 60 })
})
