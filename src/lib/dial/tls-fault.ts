/**
 * Explains a failed TLS connection to a server outside the mesh, with OpenSSL's reason. A fault is one line of text, because it reaches the
 * servers as the output of a health check. Its first words identify its kind.
 */
import type { X509Certificate } from 'node:crypto'
import { isIP, type Socket } from 'node:net'
import type { ConnectionOptions, TLSSocket } from 'node:tls'
import { hostPort } from '../net/address.ts'
import { visible } from '../text/escaped-text.ts'
import { shellWord } from '../text/shell-word.ts'
import { peerLeaf } from '../tls/peer-leaf.ts'
import type { AppTls } from './app.ts'

export const tlsFaults = {
  certificate: 'Its certificate is refused',
  clientCertificate: 'It demands a client certificate',
  handshake: 'Its TLS handshake fails',
}

type TlsError = Partial<NodeJS.ErrnoException & { reason: string }>

/** Explains why the server's certificate is refused. Call it before the socket is destroyed. */
export function certificateFault(socket: TLSSocket, { checkServerIdentity }: ConnectionOptions): string {
  // Node has no code for many of OpenSSL's reasons, such as a weak key, and keeps the text only in the socket's handle. Newer versions
  // append advice on their own flags.
  const chainError = (socket as { ssl?: { verifyError?(): Error | null } }).ssl?.verifyError?.()?.message.split(';')[0]
  const nameError = () => checkServerIdentity?.('', socket.getPeerCertificate()) as { host?: string } | undefined
  const reason = chainError ?? `not valid for ${nameError()?.host ?? 'its address'}`
  const leaf = peerLeaf(socket)
  return `${tlsFaults.certificate}: ${reason} (${String(socket.authorizationError)}).${leaf ? ` ${describe(leaf)}` : ''}`
}

function describe({ subject = '', subjectAltName, validFrom, validTo, fingerprint256 }: Partial<X509Certificate>): string {
  const shown = (text: string) => visible(text.replaceAll('\n', ', ').slice(0, 300))
  const names = subjectAltName ? `the names ${shown(subjectAltName)}` : 'no alternative names'
  return `It has the subject "${shown(subject)}", ${names}, the dates ${validFrom} to ${validTo}, and the SHA-256 fingerprint ${fingerprint256}.`
}

/** `hasCertificate` is true if the server has sent its own. With TLS 1.2, a general alert after that refuses a client without one. */
export function handshakeFault({ code, reason, message = '' }: TlsError, hasCertificate = false): string {
  const text = reason ?? /:SSL routines:[^:]*:([^:]+)/.exec(message)?.[1] ?? message
  const isDemand = /alert (?:certificate required|bad certificate)/.test(text) || (hasCertificate && /alert handshake failure/.test(text))
  return `${isDemand ? tlsFaults.clientCertificate : tlsFaults.handshake}: ${text}${code ? ` (${code})` : ''}.`
}

/** Resolves with the fault if the server sends an alert. With TLS 1.3, it refuses a client only after the client has finished its handshake. */
export function lateFault(socket: Socket): Promise<string | undefined> {
  return new Promise(resolve => {
    socket.on('error', (error: TlsError) => resolve(isTlsError(error.code ?? '') ? handshakeFault(error) : undefined))
    socket.on('close', () => resolve(undefined))
  })
}

/** True for the codes of OpenSSL's errors, including those of a refused certificate. */
export function isTlsError(code: string): boolean {
  return /^(?:ERR_SSL_|ERR_TLS_|EPROTO$|UNSPECIFIED$|INVALID_|UNABLE_TO_|PATH_LENGTH_)|CERT/.test(code)
}

const repairs: [RegExp, string][] = [
  [/\(ERR_TLS_CERT_ALTNAME_INVALID\)/, 'Share the app with one of its names in --app-server-name NAME'],
  [/\(CERT_(?:HAS_EXPIRED|NOT_YET_VALID)\)/, "Renew it, or correct the clock of the sidecar's host"],
  [/too weak \(/, 'Replace it by one with a stronger key and signature'],
]

/** Returns the next step for the operator of an `https://` app; undefined if `fault` is not a TLS fault. */
export function appTlsAdvice(fault: string, address: string, { port, serverName, ca }: AppTls) {
  const at = hostPort(address, port)
  if (fault.startsWith(tlsFaults.clientCertificate))
    return `A sidecar presents none. Let the app accept this host without one, or share it with --app tcp://${at}, so that the partner presents its own; paths and methods cannot be limited then.`
  if (fault.startsWith(tlsFaults.handshake))
    return `A sidecar needs TLS 1.2 or later, with current ciphers. Enable that in the app, or share it with --app tcp://${at}.`
  if (!fault.startsWith(tlsFaults.certificate)) return undefined
  const unknown = ca
    ? 'It differs from the pinned or trusted certificates. If it was replaced on purpose, repeat the share with its CA in --app-ca FILE'
    : 'Share the app with its CA in --app-ca FILE'
  const repair = repairs.find(([reason]) => reason.test(fault))?.[1] ?? unknown
  const fetch = `openssl s_client -connect ${shellWord(at)} ${isIP(serverName) ? '-noservername' : `-servername ${shellWord(serverName)}`}`
  return `${repair}. Or pin this certificate with --app-ca app.pem, if the app's own console shows the same fingerprint. To save it: ${fetch} </dev/null | openssl x509 -fingerprint -sha256 | tee app.pem`
}
