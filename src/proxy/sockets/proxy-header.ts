/** Parses a PROXY protocol header of version 1 or 2 that may still be incomplete. TLVs are skipped. */
import { isIP, SocketAddress, type AddressInfo } from 'node:net'

const signature1 = Buffer.from('PROXY ')
const signature2 = Buffer.from('\r\n\r\n\0\r\nQUIT\n')
/** The specification's limit for version 1. */
const maxLineBytes = 107
/** Longest accepted header of version 2. The specification allows 64 KiB; this leaves room for TLVs with a client's certificate chain. */
export const maxHeaderBytes = 16_384
/** Bytes of both addresses and ports, by family: unspecified, IPv4, IPv6, unix. */
const addressBytes = [0, 12, 36, 216]

/** `client` is undefined for the load balancer's own connections, and for clients that did not come over TCP. */
export type ProxyHeader = { length: number; client: AddressInfo | undefined } | 'more' | 'absent' | 'malformed' | 'too-long'

/** Parses the header at the start of `bytes`, which must hold everything received so far. */
export function parseProxyHeader(bytes: Buffer): ProxyHeader {
  const signature = bytes[0] === signature1[0] ? signature1 : signature2
  const known = Math.min(bytes.length, signature.length)
  if (signature.compare(bytes, 0, known, 0, known) !== 0) return 'absent'
  return signature === signature1 ? version1(bytes) : version2(bytes)
}

function version1(bytes: Buffer): ProxyHeader {
  const length = bytes.subarray(0, maxLineBytes).indexOf('\n') + 1
  if (length === 0) return bytes.length < maxLineBytes ? 'more' : 'too-long'
  const line = bytes.toString('latin1', 0, length)
  if (/^PROXY UNKNOWN(?: .*)?\r\n$/.test(line)) return { length, client: undefined }
  const match = /^PROXY TCP([46]) ([\da-fA-F.:]+) ([\da-fA-F.:]+) (0|[1-9]\d*) (0|[1-9]\d*)\r\n$/.exec(line)
  if (!match) return 'malformed'
  const [, version, source = '', destination = '', ...ports] = match
  // nginx mixes the families when it has learned the source from another load balancer.
  if (isIP(source) !== Number(version) || isIP(destination) === 0 || ports.some(port => Number(port) > 65_535)) return 'malformed'
  return { length, client: clientAt(source, Number(ports[0])) }
}

function version2(bytes: Buffer): ProxyHeader {
  if (bytes.length < 16) return 'more'
  const isLocal = bytes[12] === 0x20
  const [family, transport] = [bytes[13]! >> 4, bytes[13]! & 15]
  const length = 16 + bytes.readUInt16BE(14)
  if (!isLocal && (bytes[12] !== 0x21 || transport > 2 || length < 16 + (addressBytes[family] ?? Infinity))) return 'malformed'
  if (length > maxHeaderBytes) return 'too-long'
  if (bytes.length < length) return 'more'
  if (isLocal || transport !== 1 || (family !== 1 && family !== 2)) return { length, client: undefined }
  const source = family === 1 ? bytes.subarray(16, 20).join('.') : bytes.toString('hex', 16, 32).match(/.{4}/g)!.join(':')
  return { length, client: clientAt(source, bytes.readUInt16BE(family === 1 ? 24 : 48)) }
}

/** Returns the address in the notation of Node's sockets. */
function clientAt(address: string, port: number): AddressInfo {
  if (isIP(address) === 4) return { address, port, family: 'IPv4' }
  return { address: new SocketAddress({ address, family: 'ipv6' }).address, port, family: 'IPv6' }
}
