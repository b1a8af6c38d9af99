/**
 * Join proofs that are bound to one TLS connection. Each end computes them from the connection's exported keying material (RFC 8446, 7.5),
 * so that a man in the middle, who has two different connections, cannot relay them.
 */
import { createHmac, sign, timingSafeEqual, verify, type KeyObject } from 'node:crypto'

/** Labels of the exported keying material. They differ, so that neither end can reflect the proof that it received. */
export const proofLabels = {
  serverEncrypt: 'EXPORTER-isthmus-node-server-encrypt',
  agentEncrypt: 'EXPORTER-isthmus-node-agent-encrypt',
  agentKey: 'EXPORTER-isthmus-node-agent-key',
} as const

export const exportedBytes = 32

/** Returns a base64 MAC that proves knowledge of the `encrypt` key without revealing it. */
export function macOf(key: Uint8Array, exported: Uint8Array): string {
  return createHmac('sha256', key).update(exported).digest('base64')
}

export function isMacOf(mac: string, key: Uint8Array, exported: Uint8Array): boolean {
  const [given, expected] = [Buffer.from(mac), Buffer.from(macOf(key, exported))]
  return given.length === expected.length && timingSafeEqual(given, expected)
}

/** Returns a base64 signature that proves possession of a certificate's private key. */
export function signatureOf(key: KeyObject, exported: Uint8Array): string {
  return sign('sha256', exported, key).toString('base64')
}

export function isSignatureOf(signature: string, publicKey: KeyObject, exported: Uint8Array): boolean {
  return verify('sha256', exported, publicKey, Buffer.from(signature, 'base64'))
}
