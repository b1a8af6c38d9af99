/** Explains a failed TLS connection to a server outside the mesh, with OpenSSL's reason. */
import type { X509Certificate } from 'node:crypto'
import { isIP, type Socket } from 'node:net'
import type { ConnectionOptions, TLSSocket } from 'node:tls'
import { hostPort } from '../net/address.ts'
import { visible } from '../text/escaped-text.ts'
import { shellWord } from '../text/shell-word.ts'
import { peerLeaf } from '../tls/peer-leaf.ts'
import type { AppTls } from './app.ts'

const leads = {
  certificate: 'Its certificate is refused',
  clientCertificate: 'It demands a client certificate',
  handshake: 'Its TLS handshake fails',
}

export interface TlsFault {
  /** The first four are refusals of the server's certificate. After `alert`, the server speaks TLS; after `handshake`, it may not. */
  kind: 'untrusted' | 'wrong-name' | 'wrong-dates' | 'weak' | 'client-certificate' | 'alert' | 'handshake'
  /** One line, because it becomes the output of a health check. */
  text: string
}

type TlsError = Partial<NodeJS.ErrnoException & { reason: string }>

/** Explains why the server's certificate is refused. Call it before the socket is destroyed. */
export function certificateFault(socket: TLSSocket, { checkServerIdentity }: ConnectionOptions): TlsFault {
  // Node has no code for many of OpenSSL's reasons, such as a weak key, and keeps the text only in the socket's handle. Newer versions
  // append advice on their own flags.
  const chainError = (socket as { ssl?: { verifyError?(): Error | null } }).ssl?.verifyError?.()?.message.split(';')[0]
  const nameError = () => checkServerIdentity?.('', socket.getPeerCertificate()) as { host?: string } | undefined
  const reason = chainError ?? `not valid for ${nameError()?.host ?? 'its address'}`
  const leaf = peerLeaf(socket)
  const text = `${reason} (${String(socket.authorizationError)})`
  return { kind: certificateKind(text), text: `${leads.certificate}: ${text}.${leaf ? ` ${describe(leaf)}` : ''}` }
}

/** Classifies a text that contains OpenSSL's reason or Node's code. */
function certificateKind(text: string): TlsFault['kind'] {
  if (text.includes('(ERR_TLS_CERT_ALTNAME_INVALID)')) return 'wrong-name'
  if (/\(CERT_(?:HAS_EXPIRED|NOT_YET_VALID)\)/.test(text)) return 'wrong-dates'
  return text.includes('too weak (') ? 'weak' : 'untrusted'
}

function describe({ subject = '', subjectAltName, validFrom, validTo, fingerprint256 }: Partial<X509Certificate>): string {
  const shown = (text: string) => visible(text.replaceAll('\n', ', ').slice(0, 300))
  const names = subjectAltName ? `the names ${shown(subjectAltName)}` : 'no alternative names'
  return `It has the subject "${shown(subject)}", ${names}, the dates ${validFrom} to ${validTo}, and the SHA-256 fingerprint ${fingerprint256}.`
}

/** `hasCertificate` is true if the server has sent its own. With TLS 1.2, a general alert after that refuses a client without one. */
export function handshakeFault({ code, reason, message = '' }: TlsError, hasCertificate = false): TlsFault {
  const text = reason ?? /:SSL routines:[^:]*:([^:]+)/.exec(message)?.[1] ?? message
  const isDemand = /alert (?:certificate required|bad certificate)/.test(text) || (hasCertificate && /alert handshake failure/.test(text))
  const why = `${text}${code ? ` (${code})` : ''}`
  return isDemand
    ? clientCertificateFault(why)
    : { kind: text.includes('alert') ? 'alert' : 'handshake', text: `${leads.handshake}: ${why}.` }
}

export function clientCertificateFault(why: string): TlsFault {
  return { kind: 'client-certificate', text: `${leads.clientCertificate}: ${why}.` }
}

/** Resolves with the fault if the server sends an alert. With TLS 1.3, it refuses a client only after the client has finished its handshake. */
export function lateFault(socket: Socket): Promise<TlsFault | undefined> {
  return new Promise(resolve => {
    socket.on('error', (error: TlsError) => resolve(isTlsError(error.code ?? '') ? handshakeFault(error) : undefined))
    socket.on('close', () => resolve(undefined))
  })
}

/** True for the codes of OpenSSL's errors, including those of a refused certificate. */
export function isTlsError(code: string): boolean {
  return /^(?:ERR_SSL_|ERR_TLS_|EPROTO$|UNSPECIFIED$|INVALID_|UNABLE_TO_|PATH_LENGTH_)|CERT/.test(code)
}

const repairs = new Map<TlsFault['kind'], string>([
  ['wrong-name', 'Share the app with one of its names in --app-server-name NAME'],
  ['wrong-dates', "Renew it, or correct the clock of the sidecar's host"],
  ['weak', 'Replace it by one with a stronger key and signature'],
])

/** Returns the next step for the operator of an `https://` app. */
export function appTlsAdvice(kind: TlsFault['kind'], address: string, { port, serverName, ca }: AppTls): string {
  const at = hostPort(address, port)
  if (kind === 'client-certificate')
    return `A sidecar presents none. Let the app accept this host without one, or share it with --app tcp://${at}, so that the partner presents its own; paths and methods cannot be limited then.`
  if (kind === 'alert' || kind === 'handshake')
    return `A sidecar needs TLS 1.2 or later, with current ciphers. Enable that in the app, or share it with --app tcp://${at}.`
  const unknown = ca
    ? 'It differs from the pinned or trusted certificates. If it was replaced on purpose, repeat the share with its CA in --app-ca FILE'
    : 'Share the app with its CA in --app-ca FILE'
  const repair = repairs.get(kind) ?? unknown
  const fetch = `openssl s_client -connect ${shellWord(at)} ${isIP(serverName) ? '-noservername' : `-servername ${shellWord(serverName)}`}`
  return `${repair}. Or pin this certificate with --app-ca app.pem, if the app's own console shows the same fingerprint. To save it: ${fetch} </dev/null | openssl x509 -fingerprint -sha256 | tee app.pem`
}
