/**
 * Creates certificates for tests without the code of our CA, and also invalid ones. All files are in a temporary directory
 * that `remove` deletes.
 */
import { createPublicKey, generateKeyPairSync, hash, sign, X509Certificate, type KeyObject } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import type forge from 'node-forge'
import { addressBytes } from '../../src/lib/net/address-bytes.ts'
import { temporaryDirectory } from './temporary-directory.ts'

const asn1 = createRequire(import.meta.url)('node-forge/lib/asn1.js') as typeof forge.asn1

function tlv(tag: number, ...parts: Uint8Array[]): Buffer {
  const body = Buffer.concat(parts)
  const { length } = body
  return Buffer.concat([Buffer.of(tag, ...(length < 128 ? [length] : length < 256 ? [0x81, length] : [0x82, length >> 8, length])), body])
}

const sequence = (...parts: Buffer[]) => tlv(0x30, ...parts)
const oid = (text: string) => tlv(6, Buffer.from(asn1.oidToDer(text).getBytes(), 'latin1'))
const yes = tlv(1, Buffer.of(255))
const time = (ms: number) => tlv(0x17, Buffer.from(asn1.dateToUtcTime(new Date(ms))))
const nameOf = (commonName?: string) =>
  commonName ? sequence(tlv(0x31, sequence(oid('2.5.4.3'), tlv(12, Buffer.from(commonName))))) : sequence()
const extension = (id: number, isCritical: boolean, value: Buffer) =>
  sequence(oid(`2.5.29.${id}`), ...(isCritical ? [yes] : []), tlv(4, value))
const spkiOf = (key: KeyObject) => key.export({ type: 'spki', format: 'der' })
const ecdsaWithSha256 = sequence(oid('1.2.840.10045.4.3.2'))

/** The members of the signed part of a certificate or a request. */
function signedMembers(pem: string): Buffer[] {
  const [signed] = asn1.fromDer(atob(pem.split('-----')[2]!)).value as forge.asn1.Asn1[]
  return (signed!.value as forge.asn1.Asn1[]).map(each => Buffer.from(asn1.toDer(each).getBytes(), 'latin1'))
}

function alternativeName(text: string): Buffer {
  const [, kind, value] = /^(DNS|URI|IP):(.*)$/.exec(text)!
  return kind === 'IP' ? tlv(0x87, Buffer.from(addressBytes(value!))) : tlv(kind === 'DNS' ? 0x82 : 0x86, Buffer.from(value!))
}

export interface Minted {
  certPem: string
  keyPem: string
  certPath: string
  keyPath: string
}

export interface LeafOptions {
  /** subjectAltName in openssl's notation, e.g. `URI:spiffe://…`. */
  san: string
  ca?: boolean
  /** Without key usage and with a subject, so that only the missing CA flag prevents its use as an issuer. */
  bare?: boolean
  days?: number
  /** Uses an Ed25519 key, whose signatures have a fixed length. */
  ed25519?: boolean
}

export class Mint {
  readonly dir = temporaryDirectory('mint')
  #count = 0

  /** A self-signed root, like that of a cluster's CA. */
  async root(trustDomain: string): Promise<Minted> {
    return this.#withNewKey(undefined, `pri-${this.#count}.consul.ca`, { san: `URI:spiffe://${trustDomain}`, ca: true, days: 30 })
  }

  /** A certificate with a new key, signed by `issuer`. `certPem` has the chain to present. */
  async leaf(issuer: Minted, wish: LeafOptions): Promise<Minted> {
    return this.#withNewKey(issuer, wish.ca || wish.bare ? `named-${this.#count}` : undefined, wish)
  }

  /** Signs a certificate request. */
  async sign(issuer: Minted, csrPem: string, wish: LeafOptions): Promise<string> {
    const [, subject, spki] = signedMembers(csrPem)
    return this.#certificate(issuer, subject!, spki!, wish)
  }

  #withNewKey(issuer: Minted | undefined, commonName: string | undefined, wish: LeafOptions): Minted {
    const paths = this.#paths()
    const { publicKey, privateKey } = wish.ed25519 ? generateKeyPairSync('ed25519') : generateKeyPairSync('ec', { namedCurve: 'P-256' })
    const keyPem = privateKey.export({ type: 'pkcs8', format: 'pem' })
    writeFileSync(paths.keyPath, keyPem, { mode: 0o600 })
    writeFileSync(paths.certPath, this.#certificate(issuer ?? { keyPem }, nameOf(commonName), spkiOf(publicKey), wish))
    return this.#minted(paths)
  }

  /** Self-signed if the issuer has no certificate. */
  #certificate(
    issuer: { keyPem: string; certPem?: string },
    subject: Buffer,
    spki: Buffer,
    { san, ca, bare, days = 3 }: LeafOptions,
  ): string {
    const keyUsage = (unusedBits: number, bits: number) => extension(15, true, tlv(3, Buffer.of(unusedBits, bits)))
    const forTls = [keyUsage(5, 0b1010_0000), extension(37, false, sequence(oid('1.3.6.1.5.5.7.3.2'), oid('1.3.6.1.5.5.7.3.1')))]
    const issuerKeyId = hash('sha1', spkiOf(createPublicKey(issuer.keyPem)), 'buffer')
    // The certificate of another CA identifies its key in another way.
    const knowsIssuerKeyId = !issuer.certPem || new X509Certificate(issuer.certPem).raw.includes(issuerKeyId)
    const extensions = [
      extension(17, issuer.certPem !== undefined, sequence(...san.split(',').map(alternativeName))),
      extension(19, true, ca ? sequence(yes) : sequence()),
      ...(ca ? [keyUsage(1, 0b1000_0110)] : bare ? [] : forTls),
      extension(14, false, tlv(4, hash('sha1', spki, 'buffer'))),
      ...(knowsIssuerKeyId ? [extension(35, false, sequence(tlv(0x80, issuerKeyId)))] : []),
    ]
    // Tests may have mocked Date.
    const [nowMs, serial] = [performance.timeOrigin + performance.now(), (this.#count += 1)]
    const signed = sequence(
      tlv(0xa0, tlv(2, Buffer.of(2))),
      tlv(2, Buffer.of(1, serial >> 8, serial)),
      ecdsaWithSha256,
      issuer.certPem ? signedMembers(issuer.certPem)[5]! : subject,
      sequence(time(nowMs), time(nowMs + days * 86_400_000)),
      subject,
      spki,
      tlv(0xa3, sequence(...extensions)),
    )
    return new X509Certificate(sequence(signed, ecdsaWithSha256, tlv(3, Buffer.of(0), sign('sha256', signed, issuer.keyPem)))).toString()
  }

  /** The certificate followed by those of the issuers, as a server presents a chain. */
  chained(leaf: Minted, ...issuers: Minted[]): Minted {
    const paths = this.#paths()
    writeFileSync(paths.certPath, [leaf, ...issuers].map(each => each.certPem).join(''))
    return this.#minted({ certPath: paths.certPath, keyPath: leaf.keyPath })
  }

  #paths(): { certPath: string; keyPath: string } {
    this.#count += 1
    return { certPath: join(this.dir, `${this.#count}.crt`), keyPath: join(this.dir, `${this.#count}.key`) }
  }

  #minted(paths: { certPath: string; keyPath: string }): Minted {
    return { ...paths, certPem: readFileSync(paths.certPath, 'utf8'), keyPem: readFileSync(paths.keyPath, 'utf8') }
  }
}
