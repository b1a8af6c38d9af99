/**
 * Stops a server with a mistyped datacenter from starting a second cluster next to the one that it should join. Each datacenter has its own
 * prefix in the shared store, so such a server would find an empty store. A starting server therefore compares its datacenter with that of
 * the servers which its configuration names.
 */
import { abortAfter } from '../../../lib/time/abort.ts'
import { hostPort } from '../../../lib/net/address.ts'
import { MeshError } from '../../../lib/errors.ts'
import { parseSpiffeId } from '../../../mesh/names/spiffe.ts'
import { dial, type ServerAddress } from '../../client/link/dial.ts'
import { peerLeaf } from '../../../lib/tls/peer-leaf.ts'

/** The timeout is short, because servers that start together cannot answer each other yet. */
const askMs = 3000

/** Throws if one of the servers is in another datacenter. Servers that do not respond are ignored. */
export async function refuseOtherDatacenter(named: readonly ServerAddress[], datacenter: string): Promise<void> {
  const over = abortAfter(new AbortController().signal, askMs)
  const found = await Promise.all(
    named.map(async address => ({ address, other: await datacenterAt(address, over).catch(() => undefined) })),
  )
  for (const { address, other } of found) {
    if (other === undefined || other === datacenter) continue
    throw new MeshError(
      'invalid',
      `retry_join names the server ${hostPort(address.host, address.port)}, which is in the datacenter ${other}, and this server is in ${datacenter}: it would create a separate cluster; correct "datacenter", or take this server out of retry_join`,
    )
  }
}

/** Reads a server's datacenter from its certificate. Nothing is sent to the server, so it need not be trusted. */
async function datacenterAt(address: ServerAddress, over: AbortSignal): Promise<string | undefined> {
  const socket = await dial(address, { ca: undefined, serverName: 'server', problemOf: () => undefined }, undefined, over)
  const names = (peerLeaf(socket)?.subjectAltName ?? '').split(', ')
  socket.destroy()
  const server = names
    .flatMap(name => (name.startsWith('URI:') ? (parseSpiffeId(name.slice(4)) ?? []) : []))
    .find(each => each.kind === 'server')
  return server?.datacenter
}
