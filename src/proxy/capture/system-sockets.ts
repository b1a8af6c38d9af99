/** The sockets of transparent proxying, which need system calls that Node lacks. */
import { createSocket, type Socket as UdpSocket } from 'node:dgram'
import { SocketAddress } from 'node:net'
import { getSystemErrorName } from 'node:util'
import type { ClientSocket } from '../sockets/client-socket.ts'
import { RawSocket } from '../../lib/node-internals/raw-socket.ts'
import { handleOf } from '../../lib/node-internals/handles.ts'
import type { HostPort } from '../../lib/net/address.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { systemCalls, type SystemCalls } from '../../lib/net/system-calls.ts'

const levels = { ip: 0, socket: 1, ipv6: 41 }
const options = { reuseAddress: 2, reusePort: 15, originalDestination: 80, unicastInterface: 50 }
const families = { ipv4: 2, ipv6: 10 }
/** The interface index of loopback, 1, in network byte order. */
const loopbackInterface = Uint8Array.of(0, 0, 0, 1)
const datagramCloseOnExec = 2 | 0o2_000_000

/** Loads the system calls. If they are unavailable, it throws an error that says what to do. */
export function loadSystemCalls(): SystemCalls {
  if (process.platform !== 'linux')
    throw new MeshError('unsupported', 'transparent proxying needs Linux: use "isthmus run --as" or --http-proxy')
  try {
    return systemCalls()
  } catch (error) {
    const text = `transparent proxying needs the optional dependency koffi (${messageOf(error).split('\n')[0]})`
    throw new MeshError('unsupported', `${text}: install isthmus again without --omit=optional`, { cause: error })
  }
}

/** A `sockaddr_in` or `sockaddr_in6`, and its length. */
const address = Buffer.alloc(28)
const length = new Uint32Array(1)

/** Returns the address that the client originally connected to. Undefined unless a firewall rule has redirected the connection. */
export function originalDestination(socket: ClientSocket): HostPort | undefined {
  const fd = (socket instanceof RawSocket ? socket : handleOf(socket))?.fd ?? -1
  const local = socket.localAddress?.replace(/^::ffff:/, '') ?? ''
  const isIpv6 = local.includes(':')
  length[0] = address.length
  if (loadSystemCalls().getsockopt(fd, isIpv6 ? levels.ipv6 : levels.ip, options.originalDestination, address, length) !== 0)
    return undefined
  const host = isIpv6
    ? new SocketAddress({ family: 'ipv6', address: address.toString('hex', 8, 24).replaceAll(/.{4}(?!$)/g, '$&:') }).address
    : `${address[4]}.${address[5]}.${address[6]}.${address[7]}`
  const port = address.readUInt16BE(2)
  return host === local && port === socket.localPort ? undefined : { host, port }
}

/**
 * Binds a UDP port that other workers and the new process of a hot restart can also bind, but other users cannot. With Node's `reuseAddr`,
 * any user could take over the queries. `host` is an IPv4 address or ::1.
 */
export function bindSharedUdp({ host, port }: HostPort): UdpSocket {
  const system = loadSystemCalls()
  const isIpv6 = host === '::1'
  const family = isIpv6 ? families.ipv6 : families.ipv4
  address.fill(0).set(new Uint8Array(Uint16Array.of(family).buffer))
  address.writeUInt16BE(port, 2)
  address.set(isIpv6 ? [1] : host.split('.').map(Number), isIpv6 ? 23 : 4)
  const fd = system.socket(family, datagramCloseOnExec, 0)
  const set = (option: number, value: number) => system.setsockopt(fd, levels.socket, option, Int32Array.of(value), 4)
  if (fd < 0 || set(options.reusePort, 1) !== 0 || system.bind(fd, address, address.length) !== 0) {
    const code = getSystemErrorName(-system.errno())
    if (fd >= 0) system.close(fd)
    throw new Error(code)
  }
  const socket = createSocket(isIpv6 ? 'udp6' : 'udp4').bind({ fd, exclusive: true })
  // Clear SO_REUSEADDR, which libuv has set while binding.
  set(options.reuseAddress, 0)
  // The firewall rules set a query's source address to that of the name server it was sent to, so the reply goes to that address. Linux
  // sends from 127/8 to such an address only through the loopback interface.
  if (!isIpv6) system.setsockopt(fd, levels.ip, options.unicastInterface, loopbackInterface, 4)
  return socket
}
