/** Network checks that an agentless proxy makes before it registers: its own address, and whether the server is reachable. */
import { createSocket } from 'node:dgram'
import { lookup } from 'node:dns/promises'
import { once } from 'node:events'
import { connect } from 'node:net'
import { hostOfUrl } from '../lib/net/address.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { dialer } from '../lib/dial/dialer.ts'
import { MeshError, messageOf } from '../lib/errors.ts'
import { unrefInApp } from '../lib/net/unref-sockets.ts'

const connectTimeoutMs = 3000

/**
 * Returns this host's source address towards the server, at which the server's network reaches it. It connects a UDP socket, which sends
 * nothing and needs no running server.
 */
export async function addressTowards({ url }: AgentAddress): Promise<string> {
  if (url.startsWith('unix://')) return '127.0.0.1'
  const host = hostOfUrl(url)
  const { address, family } = await lookup(host).catch((error: unknown) => {
    throw new MeshError('unavailable', `cannot find the server ${host}: ${messageOf(error)}`, { cause: error })
  })
  const socket = createSocket(family === 6 ? 'udp6' : 'udp4')
  try {
    await new Promise<void>((resolve, reject) => {
      socket.once('error', reject)
      // Use the event: a callback of `connect` would also be called with an error.
      socket.once('connect', resolve)
      socket.connect(9, address)
    })
    return socket.address().address
  } catch (error) {
    throw new MeshError(
      'unavailable',
      `this host has no route to the server ${host}: ${messageOf(error)}; give the address of the proxy (--address)`,
      { cause: error },
    )
  } finally {
    socket.close()
  }
}

/** Throws `unavailable` unless the server accepts a connection. */
export async function knock({ url }: AgentAddress): Promise<void> {
  const signal = AbortSignal.timeout(connectTimeoutMs)
  let socket = url.startsWith('unix://') ? unrefInApp(connect(url.slice('unix://'.length))) : undefined
  try {
    if (socket) await once(socket, 'connect', { signal })
    else {
      const port = Number(new URL(url).port) || (url.startsWith('https:') ? 443 : 80)
      socket = (await dialer.connect({ host: hostOfUrl(url), port }, signal)).socket
    }
  } catch (error) {
    const reason = signal.aborted ? `no answer from the server within ${connectTimeoutMs / 1000} s` : messageOf(error)
    throw new MeshError('unavailable', reason, { cause: error })
  } finally {
    socket?.destroy()
  }
}
