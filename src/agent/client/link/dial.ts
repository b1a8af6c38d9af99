/**
 * Opens TLS connections to the node ports of servers. An agent that has joined accepts only a server of its cluster, at any address. It
 * checks the identity in the certificate, because every service of the mesh has a certificate from the same roots.
 */
import { once } from 'node:events'
import type { Socket } from 'node:net'
import type { PeerCertificate, TLSSocket } from 'node:tls'
import { systemClock } from '../../../lib/clock.ts'
import { dialer } from '../../../lib/dial/dialer.ts'
import { messageOf } from '../../../lib/errors.ts'
import { responseTimeout } from './response-timeout.ts'
import { connectTls } from '../../../lib/tls/connect-tls.ts'
import { trustOnly } from '../../../lib/tls/tls-trust.ts'
import { serverId } from '../../../mesh/names/spiffe.ts'
import { nodeProtocol } from '../../../wire/cluster/node-link.ts'

export interface ServerAddress {
  host: string
  port: number
  /** Whether this address is used only while no other server responds. */
  isFallback?: boolean
  /** Whether this is one of several equivalent servers of the cluster. Such servers are tried first, in any order. */
  isOneOfMany?: boolean
}

export interface ServerTrust {
  /** CAs of the server's certificate, in PEM. Undefined: any certificate is accepted, and the caller checks the server in another way. */
  ca: readonly string[] | undefined
  /** The SNI name, by which the server selects its certificate. */
  serverName: string
  /** Error message, with advice, for a certificate that another CA has signed. */
  otherCa?: string
  /** Returns why the certificate does not identify a server, or undefined if it does. */
  problemOf(certificate: PeerCertificate): string | undefined
}

const connectTimeoutMs = 5000
/** Connect timeout when other servers can be tried. It exceeds one second, so that TCP has time to retransmit the SYN to a busy host. */
const oneOfManyTimeoutMs = 2500
const handshakeTimeoutMs = 20_000
/** If a server has not responded after this time, the next one is dialled in parallel. */
export const firstHeadStartMs = 1000

/** Returns trust settings that accept only the servers of one cluster. */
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
  onTcpResult?: (isConnected: boolean) => void,
): Promise<TLSSocket> {
  const attempt = new AbortController()
  const late = (ms: number) => responseTimeout(systemClock, ms, () => attempt.abort(new Error(`no answer within ${ms / 1000} s`)))
  const stop = () => attempt.abort(new Error('another server has answered'))
  over?.addEventListener('abort', stop, { once: true })
  let timer = late(isOneOfMany ? oneOfManyTimeoutMs : connectTimeoutMs)
  let socket: Socket | undefined
  try {
    socket = (await dialer.connect({ host, port }, attempt.signal)).socket
    timer.cancel()
    onTcpResult?.(true)
    // The handshake gets more time: a restarted server has many to complete, and agents that give up would have to start over.
    timer = late(handshakeTimeoutMs)
    const secure = connectTls({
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
    if (!socket && !over?.aborted) onTcpResult?.(false)
    socket?.destroy()
    throw explained((attempt.signal.reason ?? error) as Error, trust.otherCa)
  } finally {
    timer.cancel()
    over?.removeEventListener('abort', stop)
  }
}

const wrongCa = 'its certificate is signed by another CA than that of the cluster to join'
const wrongTime = 'its certificate is not valid now; check the clocks of this host and of the server'
/** Error messages by OpenSSL error code. */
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
