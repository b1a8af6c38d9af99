/** Creates roots, cross-signs them, and selects the intermediates that are still valid. */
import { createPublicKey, X509Certificate, type KeyObject } from 'node:crypto'
import type { CaRoot } from '../catalog/tables.ts'
import {
  caCertificate,
  caCommonName,
  certificateId,
  colonHex,
  keyId,
  newPrivateKey,
  type Signer,
  type Validity,
  writtenName,
} from './certificate.ts'
import type { CaSettings } from './configuration.ts'
import { kindOfKey, type ImportedRoot } from './imported-root.ts'

const crossSignedMs = 7 * 24 * 3_600_000
const backdateMs = 60_000

/**
 * Creates a root. It is not backdated, because nothing was signed before it existed. An operator's key, or key and certificate, are used as
 * given.
 */
export async function newRoot(options: {
  clusterId: string
  serial: number
  settings: CaSettings
  nowMs: number
  own?: ImportedRoot | undefined
}): Promise<{ root: CaRoot; key: KeyObject }> {
  const { clusterId, serial, settings, own } = options
  if (own?.rootCert !== undefined) return { root: rootOf(own.rootCert, own.key, clusterId), key: own.key }
  const key = own?.key ?? (await newPrivateKey(settings.key))
  const commonName = caCommonName(clusterId)
  const notBeforeMs = seconds(options.nowMs)
  const validity = { notBeforeMs, notAfterMs: notBeforeMs + settings.rootTtlMs }
  const publicKey = createPublicKey(key)
  const rootCert = caCertificate({
    serial,
    trustDomain: `${clusterId}.consul`,
    subject: commonName,
    publicKey,
    signer: { commonName, key },
    validity,
  })
  return { root: rootOf(rootCert, key, clusterId), key }
}

function rootOf(rootCert: string, key: KeyObject, clusterId: string): CaRoot {
  const { serialNumber, validFrom, validTo } = new X509Certificate(rootCert)
  const { type, bits } = kindOfKey(key)!
  return {
    id: certificateId(rootCert),
    name: 'Consul CA Primary Cert',
    // Foreign serial numbers have up to 160 bits. Consul shows the last 64; a JavaScript number holds 53.
    serialNumber: Number(BigInt.asUintN(53, BigInt(`0x${serialNumber}`))),
    signingKeyId: colonHex(writtenName(rootCert).keyId ?? keyId(createPublicKey(key))),
    externalTrustDomain: clusterId,
    notBefore: date(Date.parse(validFrom)),
    notAfter: date(Date.parse(validTo)),
    rootCert,
    intermediateCerts: null,
    active: true,
    privateKeyType: type,
    privateKeyBits: bits,
    createIndex: 0,
    modifyIndex: 0,
  }
}

export function commonNameOf(root: CaRoot): string {
  return new X509Certificate(root.rootCert).subject.replace(/^CN=/, '')
}

export function signerOf(root: CaRoot, key: KeyObject): Signer {
  return { commonName: commonNameOf(root), key, written: writtenName(root.rootCert) }
}

/** One week, but not beyond the old root's expiry. */
export function crossSignedValidity(old: CaRoot, nowMs: number): Validity {
  const notBeforeMs = seconds(nowMs) - backdateMs
  return { notBeforeMs, notAfterMs: Math.min(notBeforeMs + crossSignedMs, Date.parse(old.notAfter)) }
}

/** A certificate with the new root's name and key, signed by the old root. */
export function crossSign(options: { root: CaRoot; key: KeyObject; signer: Signer; serial: number; validity: Validity }): string {
  const { root, key, ...rest } = options
  return caCertificate({
    ...rest,
    trustDomain: `${root.externalTrustDomain}.consul`,
    subject: writtenName(root.rootCert),
    publicKey: createPublicKey(key),
  })
}

/** Leave out expired intermediates, which make some verifiers refuse the chain. */
export function validIntermediates(root: CaRoot, nowMs: number): string[] {
  return (root.intermediateCerts ?? []).filter(pem => Date.parse(new X509Certificate(pem).validTo) > nowMs)
}

function seconds(ms: number): number {
  return Math.floor(ms / 1000) * 1000
}

function date(ms: number): string {
  return new Date(ms).toISOString().replace('.000Z', 'Z')
}
