/** Creates roots, cross-signs them, and selects the certificates that are sent with a leaf. */
import { createPublicKey, X509Certificate, type KeyObject } from 'node:crypto'
import { backdateMs } from '../../../lib/time/validity.ts'
import type { CaRoot } from '../../state/catalog/tables/tables.ts'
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

/**
 * A new root is valid from this date or earlier. A root that was created while the clock was ahead thus still works once the clock is
 * corrected.
 */
const latestStartMs = Date.UTC(2026, 0, 1)

/** A root with the key that signs its leaves: the root's own key, or its issuer's. */
export interface SigningRoot {
  root: CaRoot
  key: KeyObject
}

/** Creates a root. An operator's key, or key and certificate, are used as given. */
export async function newRoot(options: {
  clusterId: string
  serial: number
  settings: CaSettings
  nowMs: number
  own?: ImportedRoot | undefined
}): Promise<SigningRoot> {
  const { clusterId, serial, settings, own } = options
  if (own?.rootCert !== undefined) return { root: rootOf(own.rootCert, own.key, clusterId), key: own.key }
  const key = own?.key ?? (await newPrivateKey(settings.key))
  const commonName = caCommonName(clusterId)
  const nowMs = seconds(options.nowMs)
  const validity = { notBeforeMs: Math.min(nowMs - backdateMs, latestStartMs), notAfterMs: nowMs + settings.rootTtlMs }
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

export function rootOf(rootCert: string, key: KeyObject, clusterId: string): CaRoot {
  const { serialNumber, validFrom, validTo, publicKey } = new X509Certificate(rootCert)
  const { type, bits } = kindOfKey(key)!
  return {
    id: certificateId(rootCert),
    name: 'Consul CA Primary Cert',
    // Serial numbers of other CAs have up to 160 bits. Consul shows the last 64; a JavaScript number holds 53.
    serialNumber: Number(BigInt.asUintN(53, BigInt(`0x${serialNumber}`))),
    signingKeyId: colonHex(writtenName(rootCert).keyId ?? keyId(publicKey)),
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

/** The certificate whose key signs the leaves: the issuer, or else the root itself. */
export function signerCertificate({ issuerChain, rootCert }: CaRoot): string {
  return issuerChain?.[0] ?? rootCert
}

export function signerOf({ root, key }: SigningRoot): Signer {
  return { commonName: commonNameOf(root), key, written: writtenName(signerCertificate(root)) }
}

/** When the first certificate between the leaves and their root expires. No leaf is valid for longer. */
export function signingEndMs({ issuerChain = [], rootCert }: CaRoot): number {
  return Math.min(...[...issuerChain, rootCert].map(pem => validityOf(pem).notAfterMs))
}

export function validityOf(pem: string): Validity {
  const { validFrom, validTo } = new X509Certificate(pem)
  return { notBeforeMs: Date.parse(validFrom), notAfterMs: Date.parse(validTo) }
}

/**
 * Issues a cross-certificate: the new root's name and key, signed by the old root. Its validity starts when the old root's does, so it
 * works even if the clock is wrong now. It never outlasts the old root.
 */
export function crossSign(root: CaRoot, old: SigningRoot, serial: number, untilMs: number): string {
  const { notBeforeMs, notAfterMs } = validityOf(old.root.rootCert)
  return caCertificate({
    serial,
    signer: signerOf(old),
    validity: { notBeforeMs, notAfterMs: Math.min(seconds(untilMs), notAfterMs) },
    trustDomain: `${root.externalTrustDomain}.consul`,
    subject: writtenName(root.rootCert),
    publicKey: new X509Certificate(root.rootCert).publicKey,
  })
}

/**
 * Returns the cross-certificates before the first expired one. Some verifiers refuse a chain with an expired certificate, and the later
 * ones are unreachable without it.
 */
export function validCrossCertificates({ intermediateCerts }: CaRoot, nowMs: number): string[] {
  const all = intermediateCerts ?? []
  const expired = all.findIndex(pem => validityOf(pem).notAfterMs <= nowMs)
  return expired === -1 ? all : all.slice(0, expired)
}

/** Returns the certificates that are sent after a leaf: the issuer's chain, then the valid cross-certificates. */
export function chainOf(root: CaRoot, nowMs: number): string[] {
  return [...(root.issuerChain ?? []), ...validCrossCertificates(root, nowMs)]
}

function seconds(ms: number): number {
  return Math.floor(ms / 1000) * 1000
}

function date(ms: number): string {
  return new Date(ms).toISOString().replace('.000Z', 'Z')
}
