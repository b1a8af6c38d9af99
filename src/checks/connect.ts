/** Connects probes to their target: `host:port`, TLS as the check defines it, and one deadline for everything. */
import { once } from 'node:events'
import type net from 'node:net'
import type tls from 'node:tls'
import { systemClock } from '../lib/clock.ts'
import { dialer } from '../lib/dial/dialer.ts'
import { messageOf } from '../lib/errors.ts'
import { afterRunningFor } from '../lib/time/process-pause.ts'
import { connectTls } from '../lib/tls/connect-tls.ts'
import { withTrust } from '../lib/tls/tls-trust.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'
import { permittedHost } from './confinement.ts'
import { timeoutOf } from './poll.ts'

/** Parses `host:port`, with brackets around an IPv6 address. */
export function parseAddress(address: string): { host: string; port: number } | undefined {
  const match = /^(?:\[([^\]]+)\]|([^:[\]]*)):(\d{1,5})$/.exec(address)
  if (!match) return undefined
  const port = Number(match[3])
  if (port < 1 || port > 65535) return undefined
  return { host: match[1] ?? (match[2] || 'localhost'), port }
}

/** Runs a probe with a signal that fires when the check is stopped or its timeout has passed. */
export async function withDeadline<T>(
  definition: CheckDefinition,
  stop: AbortSignal,
  work: (over: AbortSignal) => Promise<T>,
  timeoutMs = timeoutOf(definition),
): Promise<T> {
  const over = new AbortController()
  const abort = () => over.abort()
  const timer = afterRunningFor(systemClock, timeoutMs, abort)
  stop.addEventListener('abort', abort, { once: true })
  if (stop.aborted) abort()
  try {
    return await work(over.signal)
  } finally {
    timer.cancel()
    stop.removeEventListener('abort', abort)
  }
}

export function tlsOptions({ tlsSkipVerify, tlsServerName }: CheckDefinition): tls.ConnectionOptions {
  return { rejectUnauthorized: !tlsSkipVerify, ...(tlsServerName ? { servername: tlsServerName } : {}) }
}

/** Connects, including the TLS handshake if `secure` is given. Rejects with the reason as text. */
export async function dial(
  definition: CheckDefinition,
  address: string,
  secure: tls.ConnectionOptions | undefined,
  over: AbortSignal,
): Promise<net.Socket> {
  const target = parseAddress(address)
  if (!target) throw new Error(`dial tcp: address ${address}: missing port in address`)
  let socket: net.Socket | undefined
  try {
    socket = (await dialer.connect({ ...target, host: await permittedHost(definition, target.host, over) }, over)).socket
    if (!secure) return socket
    // The empty listener keeps a later error on the open connection from being thrown.
    socket = connectTls(withTrust({ ...secure, ...target, socket })).on('error', () => {})
    await once(socket, 'secureConnect', { signal: over })
    return socket
  } catch (error) {
    socket?.destroy()
    const reason = (error as NodeJS.ErrnoException).code === 'ECONNREFUSED' ? 'connect: connection refused' : messageOf(error)
    throw new Error(`dial tcp ${address}: ${over.aborted ? 'i/o timeout' : reason}`, { cause: error })
  }
}
