/** What a proxy without an agent has to know of the way to its server before it can register. */
import { createSocket } from 'node:dgram'
import { lookup } from 'node:dns/promises'
import { connect } from 'node:net'
import { hostOfUrl } from '../../lib/address.ts'
import type { AgentAddress } from '../../lib/agent-address.ts'
import { connectByName } from '../../lib/connect-by-name.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { ownHandle } from '../../lib/own-handles.ts'

const connectTimeoutMs = 3000

/**
 * The address of this host on the way to the server, under which the server's network reaches it. A UDP socket that is connected sends nothing, and needs no
 * server that answers.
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
      // As a callback of `connect`, it would also get the error.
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
  const socket = url.startsWith('unix://')
    ? connect(url.slice('unix://'.length))
    : connect({ ...connectByName, host: hostOfUrl(url), port: Number(new URL(url).port) || (url.startsWith('https:') ? 443 : 80) })
  ownHandle(socket)
  socket.setTimeout(connectTimeoutMs, () => socket.destroy(new Error(`no answer from the server within ${connectTimeoutMs / 1000} s`)))
  try {
    await new Promise((resolve, reject) => socket.once('connect', resolve).on('error', reject))
  } catch (error) {
    throw new MeshError('unavailable', messageOf(error), { cause: error })
  } finally {
    socket.destroy()
  }
}
