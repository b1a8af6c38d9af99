/**
 * Proves possession of a certificate's key on one TLS 1.3 connection, in the manner of RFC 9261. The key signs an exporter value that
 * depends on the connection, on the signer's role and on the chain. A proof is therefore useless on another connection, and cannot be
 * reflected to its sender. Its format is the signature in base64, a line feed, and the chain in PEM.
 */
import { createPrivateKey, hash, sign, verify, type KeyObject, type X509Certificate } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import { maxChain } from './peer-chain.ts'
import { readBundle } from './peer-identity.ts'
import type { PresentedCertificate } from './tls.ts'

/** The role in the TLS handshake. On a reverse session, it is the opposite of the role in the multiplexer. */
export type TlsRole = 'client' | 'server'

/** The prefix keeps these signatures apart from the key's signatures in handshakes and certificate requests. */
const signedPrefix = Buffer.from(`${' '.repeat(64)}isthmus certificate proof\0`)
/** Parsed keys are cached, because a renewal signs once for each session. */
const keys = new WeakMap<PresentedCertificate, KeyObject>()

export function createProof(socket: TLSSocket, signer: TlsRole, own: PresentedCertificate): Buffer {
  let key = keys.get(own)
  if (key === undefined) keys.set(own, (key = createPrivateKey(own.keyPem)))
  const signature = sign('sha256', signedContent(socket, signer, own.certPem), key)
  return Buffer.from(`${signature.toString('base64')}\n${own.certPem}`)
}

/** Returns the chain, leaf first, if the proof was made for this connection with the leaf's key. The caller must still verify the chain. */
export function provenChain(socket: TLSSocket, signer: TlsRole, proof: Buffer): X509Certificate[] | undefined {
  const text = proof.toString()
  const pemStart = text.indexOf('\n') + 1
  const [signature, certPem] = [Buffer.from(text.slice(0, pemStart), 'base64'), text.slice(pemStart)]
  const chain = [...readBundle([certPem])]
  if (chain.length === 0 || chain.length > maxChain) return undefined
  try {
    return verify('sha256', signedContent(socket, signer, certPem), chain[0]!.publicKey, signature) ? chain : undefined
  } catch {
    // The leaf has a key of an unsupported type.
    return undefined
  }
}

function signedContent(socket: TLSSocket, signer: TlsRole, certPem: string): Buffer {
  const exported = socket.exportKeyingMaterial(32, `EXPORTER-isthmus-${signer}-proof`, hash('sha256', certPem, 'buffer'))
  return Buffer.concat([signedPrefix, exported])
}
