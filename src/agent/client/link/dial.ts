/**
 * Opens TLS connections to the node ports of servers. An agent that has joined accepts only a server of its cluster, at whatever address: any
 * service of the mesh has a certificate of the same roots, so the name in it counts.
 */
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { connect, type PeerCertificate, type TLSSocket } from 'node:tls'
import { systemClock } from '../../../lib/clock.ts'
import { dialer } from '../../../lib/dial/dialer.ts'
import { messageOf } from '../../../lib/errors.ts'
import { patience } from './patience.ts'
import { trustOnly } from '../../../lib/tls/tls-trust.ts'
import { serverId } from '../../../mesh/names/spiffe.ts'
import { nodeProtocol } from '../../../wire/node-link.ts'

export interface ServerAddress {
  host: string
  port: number
  /** It is used only while no other answers. */
  isFallback?: boolean
  /** One of several servers of the cluster, which are as good as each other. They are tried first, in any order. */
  isOneOfMany?: boolean
}

export interface ServerTrust {
  /** CAs of the server's certificate, in PEM. Undefined: any certificate is accepted, and the caller checks the server in another way. */
  ca: readonly string[] | undefined
  /** Tells the server which of its certificates to show. */
  serverName: string
  /** What is wrong if another CA has signed the certificate, and what to do. */
  otherCa?: string
  /** Why the certificate is not that of a server; undefined if it is. */
  problemOf(certificate: PeerCertificate): string | undefined
}

const connectTimeoutMs = 5000
/** While others can be tried. Longer than a second: then a busy host is asked again for the connection. */
const oneOfManyTimeoutMs = 2500
const handshakeTimeoutMs = 20_000
/** The next server is dialled beside one that has not answered for this time. */
export const firstHeadStartMs = 1000

/** Accepts the servers of one cluster. */
export function serversOf(cluster: { roots: readonly string[]; trustDomain: string; datacenter: string }): ServerTrust {
  const { roots, trustDomain, datacenter } = cluster
  const expected = `URI:${serverId(trustDomain, datacenter)}`
  return {
    ca: roots,
    serverName: `server.${datacenter}.${trustDomain}`,
    problemOf: certificate =>
      (certificate.subjectaltname ?? '').split(', ').includes(expected)
        ? undefined
        : `another program answers there: its certificate is not that of a server of ${trustDomain}`,
  }
}

export async function dial(
  { host, port, isOneOfMany }: ServerAddress,
  trust: ServerTrust,
  pair?: { cert: string; key: string },
  over?: AbortSignal,
): Promise<TLSSocket> {
  const attempt = new AbortController()
  const late = (ms: number) => patience(systemClock, ms, () => attempt.abort(new Error(`no answer within ${ms / 1000} s`)))
  const stop = () => attempt.abort(new Error('another server has answered'))
  over?.addEventListener('abort', stop, { once: true })
  let timer = late(isOneOfMany ? oneOfManyTimeoutMs : connectTimeoutMs)
  let socket: Socket | undefined
  try {
    socket = (await dialer.connect({ host, port }, attempt.signal)).socket
    timer.cancel()
    // Longer: after its restart a server has many of them to make, and those that give up would have to begin anew.
    timer = late(handshakeTimeoutMs)
    const secure = connect({
      socket,
      ...pair,
      ...trustOnly(trust.ca ?? []),
      rejectUnauthorized: trust.ca !== undefined,
      minVersion: 'TLSv1.3',
      ALPNProtocols: [nodeProtocol],
      servername: trust.serverName,
      checkServerIdentity: (_name: string, certificate: PeerCertificate) => {
        const problem = trust.problemOf(certificate)
        return problem === undefined ? undefined : new Error(problem)
      },
    })
    socket = secure.on('error', () => {})
    await once(secure, 'secureConnect', { signal: attempt.signal })
    if (secure.alpnProtocol === nodeProtocol) return secure
    throw new Error('another program answers there; set the port of the server (ports.server there)')
  } catch (error) {
    socket?.destroy()
    throw explained((attempt.signal.reason ?? error) as Error, trust.otherCa)
  } finally {
    timer.cancel()
    over?.removeEventListener('abort', stop)
  }
}

const wrongCa = 'its certificate is signed by another CA than that of the cluster to join'
const wrongTime = 'its certificate is not valid now; check the clocks of this host and of the server'
/** Codes of OpenSSL. */
const explanations: Record<string, string> = {
  DEPTH_ZERO_SELF_SIGNED_CERT: wrongCa,
  SELF_SIGNED_CERT_IN_CHAIN: wrongCa,
  UNABLE_TO_GET_ISSUER_CERT: wrongCa,
  UNABLE_TO_GET_ISSUER_CERT_LOCALLY: wrongCa,
  UNABLE_TO_VERIFY_LEAF_SIGNATURE: wrongCa,
  CERT_SIGNATURE_FAILURE: wrongCa,
  CERT_NOT_YET_VALID: wrongTime,
  CERT_HAS_EXPIRED: wrongTime,
  ERR_SSL_TLSV1_ALERT_NO_APPLICATION_PROTOCOL: 'another program answers there; set the port of the server (ports.server there)',
}

function explained(error: Error, otherCa = wrongCa): Error {
  const text = explanations[(error as NodeJS.ErrnoException).code ?? '']
  if (text === undefined) return error
  return new Error(`${text === wrongCa ? otherCa : text} (${messageOf(error)})`, { cause: error })
}
