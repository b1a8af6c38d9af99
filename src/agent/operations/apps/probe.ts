/**
 * Tries an app before it is shared, over the connection that its sidecar will make. An app that speaks its scheme gets one connection. Only
 * an app that is recognized as something else is refused, because a slow or unusual one may still work.
 */
import type { Socket } from 'node:net'
import { otherListenerNote } from '../../../lib/dial/other-listener.ts'
import { type AppTarget, dialApp, dialFromSource } from '../../../lib/dial/app.ts'
import { type DialFailure, dialUnshared, settle } from '../../../lib/dial/connect.ts'
import { listeningAddresses, otherListenerOf } from '../../../lib/dial/listeners.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { appTlsAdvice, lateFault, clientCertificateFault, type TlsFault } from '../../../lib/dial/tls-fault.ts'
import { MeshError } from '../../../lib/errors.ts'
import { hostPort } from '../../../lib/net/address.ts'
import { connectTls } from '../../../lib/tls/connect-tls.ts'
import { withTrust } from '../../../lib/tls/tls-trust.ts'
import type { AppUrl } from '../../../mesh/catalog/app-url.ts'
import { hostSource } from '../../../mesh/catalog/source-address.ts'

const connectMs = 5000
const replyMs = 1500

interface Dialect {
  name: string
  /** The first bytes of a client, in latin1. Absent if the server speaks first. */
  opening?: (host: string) => string
  reply: RegExp
}

/* oxlint-disable no-control-regex */
const dialects = {
  http: {
    name: 'HTTP/1.1',
    opening: host => `OPTIONS / HTTP/1.1\r\nHost: ${host}\r\nUser-Agent: isthmus-share\r\nConnection: close\r\n\r\n`,
    reply: /^HTTP\/1\./,
  },
  h2c: { name: 'HTTP/2', opening: () => 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0', reply: /^\0\0.[\x04\x07].\0{4}/s },
  postgres: { name: 'PostgreSQL', opening: () => '\0\0\0\x08\x04\xd2\x16\x2f', reply: /^[SN]$/ },
  redis: { name: 'Redis', opening: () => 'PING\r\n\r\n', reply: /^(?:\+PONG|-(?:NOAUTH|DENIED|ERR|LOADING))/ },
  mysql: { name: 'MySQL', reply: /^..\0\0[\n\xff]/s },
  ssh: { name: 'SSH', reply: /^SSH-/ },
} satisfies Record<string, Dialect>
const databaseRefusal = /^(?:..\0\0\xff..|-DENIED )([ -~]{1,200})/s
/* oxlint-enable no-control-regex */

type DialectName = keyof typeof dialects

const refusal = (text: string, advice: string, reason?: 'tcp') =>
  new MeshError('bad-request', `${text}, so nothing was changed. ${advice}`, reason && { reason })

function tlsRefusal({ kind, text }: TlsFault, { address, tls }: AppTarget, { url }: AppUrl): MeshError {
  return refusal(`A sidecar cannot call ${url}`, `${text} ${appTlsAdvice(kind, address, tls!)}`)
}

/** Returns warnings, or throws if the app is refused. `host` is the Host that the sidecar will send, if it sets one. */
export async function probeApp(app: AppTarget, url: AppUrl, host: string | undefined): Promise<string[]> {
  const dialed = await dial(app)
  if (!dialed.ok) throw await explainFailure(dialed, app, url)
  return probeProtocol(dialed.stream, app, url, host)
}

async function probeProtocol(socket: Socket, app: AppTarget, url: AppUrl, host: string | undefined): Promise<string[]> {
  if (url.scheme === 'tcp') {
    socket.destroy()
    return []
  }
  const expected = (url.scheme === 'https' ? 'http' : url.scheme === 'grpc' ? 'h2c' : url.scheme) as DialectName
  const at = hostPort(url.host, url.port)
  const alert = app.tls && lateFault(socket)
  const reply = await exchange(socket, expected, host ?? at)
  const fault = reply === undefined ? await alert : app.tls && nginxFault(reply)
  if (fault) throw tlsRefusal(fault, app, url)
  const first = dialectOf(reply)
  // nginx and Go answer plaintext on a TLS port with status 400.
  const mayBeTls = !app.tls && url.protocol !== 'tcp' && (first === undefined || /^HTTP\/1\.. 400/.test(reply ?? ''))
  if (mayBeTls && (await speaksTls(app, url)))
    throw refusal(`The app at ${at} speaks TLS`, `Write ${url.protocol === 'http' ? 'https' : 'tcp'}://${at}.`)
  const spoken = first ?? (await identify(app, at, expected))
  if (spoken === undefined)
    return [
      `the app at ${at} accepts connections, but has not answered in ${dialects[expected].name}; if it speaks another protocol, write tcp://${at}`,
    ]
  if (spoken !== expected) throw refusal(`The app at ${at} speaks ${dialects[spoken].name}`, `Write ${app.tls ? 'tcp' : spoken}://${at}.`)
  const refused = databaseRefusal.exec(reply ?? '')?.[1]?.split('. ')[0]
  if (refused) return [`the database at ${at} refuses this host, so the partner cannot log in yet: ${refused}`]
  const isRedirected = !app.tls && /^HTTP\/1\.. 30.*\r\nlocation: https:\/\/[^/\r]+\/\r\n/is.test(reply ?? '')
  return isRedirected ? [`the app at ${at} redirects to HTTPS, where the partner cannot follow; share its https:// address instead`] : []
}

/** nginx completes the handshake without the client certificate that it demands, and refuses each request. */
function nginxFault(reply: string): TlsFault | undefined {
  const text = /^HTTP\/1\.. 400 .*(No required SSL certificate was sent)/s.exec(reply)?.[1]
  return text === undefined ? undefined : clientCertificateFault(`it answers "400 ${text}"`)
}

const dial = (app: AppTarget, connect = dialApp) => dialFromSource(app, at => connect(at, connectMs))

/** Returns the app's first bytes, or undefined if it closes the connection or stays silent. */
function exchange(socket: Socket, name: DialectName, host: string): Promise<string | undefined> {
  const { opening }: Dialect = dialects[name]
  return new Promise<string | undefined>(resolve => {
    socket.once('data', (bytes: Buffer) => resolve(bytes.toString('latin1', 0, 4096)))
    for (const event of ['end', 'close', 'timeout']) socket.once(event, () => resolve(undefined))
    socket.setTimeout(replyMs)
    if (opening) socket.write(opening(host), 'latin1')
  }).finally(() => {
    // A reset in the middle of a response would put an error into the app's log.
    socket.end().resume()
    setTimeout(() => socket.destroy(), replyMs).unref()
  })
}

function dialectOf(reply = ''): DialectName | undefined {
  return (Object.keys(dialects) as DialectName[]).find(name => dialects[name].reply.test(reply))
}

/** HTTP is tried late, because Redis logs it as an attack. */
async function identify(app: AppTarget, host: string, tried?: DialectName): Promise<DialectName | undefined> {
  for (const name of (['redis', 'postgres', 'http', 'h2c'] as const).filter(each => each !== tried)) {
    const dialed = await dial(app)
    const found = dialed.ok ? dialectOf(await exchange(dialed.stream, name, host)) : undefined
    if (found) return found
  }
  return undefined
}

/** Sends no data, so the certificate need not be verified. An alert, such as the demand for a client certificate, is TLS too. */
async function speaksTls(app: AppTarget, { host }: AppUrl): Promise<boolean> {
  const dialed = await dial(app, dialUnshared)
  if (!dialed.ok) return false
  const socket = connectTls(withTrust({ socket: dialed.stream, host, rejectUnauthorized: false }))
  const outcome = await settle(socket, 'secureConnect', replyMs, () => ({ ok: true, stream: socket }))
  socket.destroy()
  return outcome.ok || /^ERR_SSL_.*(?:ALERT|UNSUPPORTED_PROTOCOL)/.test(outcome.cause ?? '')
}

async function explainFailure({ cause, reason, tlsFault }: DialFailure, app: AppTarget, url: AppUrl): Promise<MeshError> {
  const at = hostPort(url.host, url.port)
  const code = cause ?? reason
  if (tlsFault) {
    const spoken = tlsFault.kind === 'handshake' && (await identify({ ...app, port: url.port, tls: undefined }, at))
    if (spoken) return refusal(`The app at ${at} speaks ${dialects[spoken].name} without TLS`, `Write ${spoken}://${at}.`)
    return tlsRefusal(tlsFault, app, url)
  }
  if (app.address === ipv4Loopback && (await listeningAddresses(url.port)).includes('::1'))
    return refusal(
      `The app listens only on [::1]:${url.port}, where it would take the partner for a local client`,
      `Let it listen on ${ipv4Loopback}.`,
    )
  if (reason === 'timeout' && app.address === ipv4Loopback && app.sourceAddress === hostSource)
    return refusal(
      `The connection from this host's network address to ${at} timed out`,
      'A firewall may drop it, as on a Kubernetes node. Allow it, or add: --source-address 127.0.0.6',
    )
  const other = code === 'ECONNREFUSED' ? await otherListenerOf(app.address, url.port) : undefined
  return refusal(
    `Nothing listens at ${hostPort(app.address, url.port)} (${[code, other && otherListenerNote(other)].filter(Boolean).join('; ')})`,
    'Start the app, or correct its address.',
    'tcp',
  )
}
