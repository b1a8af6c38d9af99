/** Opens a connection through a SOCKS5 proxy (RFC 1928), with a user name and password if it asks for them (RFC 1929). The proxy resolves the host. */
import { once } from 'node:events'
import { isIP, type Socket } from 'node:net'
import { addressBytes } from '../../lib/net/address-bytes.ts'
import type { HostPort } from '../../lib/net/address.ts'

const version = 5
const methods = { none: 0, password: 2 }
const connectCommand = 1
const addressTypes = { ipv4: 1, name: 3, ipv6: 4 }

/** `socket` is connected to the proxy, and must be destroyed by the caller if this rejects. `credentials` is `USER:PASSWORD`. */
export async function socksConnect(
  socket: Socket,
  { host, port }: HostPort,
  credentials: Buffer | undefined,
  signal: AbortSignal,
): Promise<void> {
  const read = async (length: number): Promise<Buffer> => {
    for (;;) {
      const bytes = socket.read(length) as Buffer | null
      if (bytes?.length === length) return bytes
      if (bytes || socket.readableEnded || socket.destroyed) throw new Error('the SOCKS proxy closed the connection')
      const waited = new AbortController()
      const events = ['readable', 'end', 'close'].map(event => once(socket, event, { signal: AbortSignal.any([signal, waited.signal]) }))
      await Promise.race(events).finally(() => waited.abort())
    }
  }
  socket.write(Buffer.of(version, ...counted(credentials ? [methods.none, methods.password] : [methods.none])))
  const [, method] = await read(2)
  if (method === methods.password && credentials) {
    const colon = credentials.indexOf(':')
    socket.write(Buffer.of(1, ...counted(credentials.subarray(0, colon)), ...counted(credentials.subarray(colon + 1))))
    if ((await read(2))[1] !== 0) throw new Error('the SOCKS proxy refused the user name and password')
  } else if (method !== methods.none) throw new Error('the SOCKS proxy needs authentication: set USER:PASSWORD@ in its URL')
  const address =
    isIP(host) === 0
      ? [addressTypes.name, ...counted(Buffer.from(host))]
      : [isIP(host) === 4 ? addressTypes.ipv4 : addressTypes.ipv6, ...addressBytes(host)]
  socket.write(Buffer.of(version, connectCommand, 0, ...address, port >> 8, port & 255))
  const [, status, , type, first] = await read(5)
  if (status !== 0) throw new Error(`the SOCKS proxy refused the connection with the code ${status}`)
  // Discard the rest of the reply: the address that the proxy has bound, and its port.
  await read((type === addressTypes.name ? first! : type === addressTypes.ipv4 ? 3 : 15) + 2)
}

function counted(bytes: Buffer | number[]): number[] {
  if (bytes.length > 255) throw new Error('a host name, user name or password is too long for SOCKS')
  return [bytes.length, ...bytes]
}
