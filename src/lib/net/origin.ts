/**
 * The origin of a connection. The listener determines it when it accepts the connection, and no other code guesses it: a TCP connection
 * that was reset has no peer address, which looks like a unix socket.
 */
import type { Server, Socket } from 'node:net'

export type Origin =
  | { kind: 'unix' }
  /** From this host. */
  | { kind: 'loopback'; address: string }
  | { kind: 'tcp'; address: string }
  /** Relayed by the agent of a node that joined the cluster, from a client on that host. */
  | { kind: 'node'; address: string; node: string; id: string; partition: string; translateWanAddrs?: boolean }
  /** Forwarded by another server of the cluster, which has already checked where the request comes from. */
  | { kind: 'server'; address: string }

/**
 * Returns the origin of an accepted connection. Undefined for a TCP connection without an address: it was reset before it was accepted, and
 * must be closed.
 */
export function originOf(server: Pick<Server, 'address'>, socket: Pick<Socket, 'remoteAddress'>): Origin | undefined {
  // The address of a server on a unix socket is its path.
  if (typeof server.address() === 'string') return { kind: 'unix' }
  const address = socket.remoteAddress && plainAddress(socket.remoteAddress)
  if (!address) return undefined
  return { kind: address.startsWith('127.') || address === '::1' ? 'loopback' : 'tcp', address }
}

/** Formats an origin for logs. */
export function originText(origin: Origin): string {
  return origin.kind === 'unix' ? 'unix' : origin.address
}

/** Removes the `::ffff:` prefix that the addresses of IPv4 clients have on a dual-stack socket. */
export function plainAddress(address: string): string {
  return address.replace(/^::ffff:(?=\d+\.)/i, '')
}
