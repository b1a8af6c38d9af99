/**
 * Reads the server name from a ClientHello that may still be incomplete (RFC 8446 4.1.2, RFC 6066 3), without taking part in the
 * handshake. Anything but one well-formed ClientHello is refused. No memory is allocated by a length that the peer states, and no more
 * than `maxHelloBytes` are read.
 */

/** A ClientHello with post-quantum key shares and an ECH extension is under 3 KiB; Envoy's own limit is 16 KiB. */
export const maxHelloBytes = 16_384
/** Maximum number of TLS records that a ClientHello may be split into. */
const maxFragments = 64
const extensionTypes = { serverName: 0, alpn: 16 } as const

export type Peek =
  | { state: 'more' }
  /** `sni` is in lower case. */
  | { state: 'done'; sni: string }
  | { state: 'refused'; reason: 'not-tls' | 'malformed' | 'too-long' | 'no-server-name' }

const more: Peek = { state: 'more' }
const notTls: Peek = { state: 'refused', reason: 'not-tls' }
const malformed: Peek = { state: 'refused', reason: 'malformed' }
const tooLong: Peek = { state: 'refused', reason: 'too-long' }
const noServerName: Peek = { state: 'refused', reason: 'no-server-name' }

/** Parses the server name. `bytes` must hold everything received so far, not only the latest chunk. */
export function peekServerName(bytes: Buffer): Peek {
  const hello = handshakeMessage(bytes)
  const extension = Buffer.isBuffer(hello) ? extensionOf(hello, extensionTypes.serverName) : hello
  return Buffer.isBuffer(extension) ? hostName(extension) : (extension ?? noServerName)
}

/** Returns the ALPN protocols (RFC 7301) of a complete ClientHello, up to the first malformed one. */
export function peekProtocols(bytes: Buffer): string[] {
  const hello = handshakeMessage(bytes)
  const extension = Buffer.isBuffer(hello) ? extensionOf(hello, extensionTypes.alpn) : undefined
  const list = Buffer.isBuffer(extension) ? new Reader(extension).vector(2) : undefined
  if (!list) return []
  const reader = new Reader(list)
  const protocols: string[] = []
  for (let name = reader.vector(1); name; name = reader.vector(1)) protocols.push(name.toString('latin1'))
  return protocols
}

/** The body of the first handshake message, put together from its records (RFC 8446 5.1). */
function handshakeMessage(bytes: Buffer): Buffer | Peek {
  const fragments: Buffer[] = []
  let gathered = 0
  let wanted = 0
  let at = 0
  for (let count = 0; count < maxFragments; count += 1) {
    // Content type handshake, legacy version 3.x. Checked as soon as each byte has arrived.
    if (bytes.length > at && bytes[at] !== 22) return at === 0 ? notTls : malformed
    if (bytes.length > at + 1 && bytes[at + 1] !== 3) return at === 0 ? notTls : malformed
    if (bytes.length < at + 5) return bytes.length >= maxHelloBytes ? tooLong : more
    const length = bytes.readUInt16BE(at + 3)
    if (length === 0 || length > 16_384) return malformed
    const fragment = bytes.subarray(at + 5, at + 5 + length)
    fragments.push(fragment)
    gathered += fragment.length
    if (wanted === 0 && gathered >= 4) {
      const head = Buffer.concat(fragments.map(each => each.subarray(0, 4)))
      if (head[0] !== 1) return malformed
      wanted = 4 + head.readUIntBE(1, 3)
      if (wanted > maxHelloBytes) return tooLong
    }
    // Nothing may follow the ClientHello: the client has to wait for the server.
    if (wanted > 0 && gathered > wanted) return malformed
    if (wanted > 0 && gathered === wanted) {
      if (fragment.length < length || bytes.length > at + 5 + length) return malformed
      return fragments.length === 1 ? fragments[0]!.subarray(4) : Buffer.concat(fragments).subarray(4)
    }
    if (fragment.length < length) return bytes.length >= maxHelloBytes ? tooLong : more
    at += 5 + length
  }
  return malformed
}

/** Validates a ClientHello, and returns the body of one extension; undefined if it has no such extension. */
function extensionOf(hello: Buffer, wanted: number): Buffer | Peek | undefined {
  const reader = new Reader(hello)
  // legacy_version 3.x, random, then the three vectors that come before the extensions.
  const version = reader.take(2)
  if (version?.[0] !== 3 || !reader.take(32)) return malformed
  const session = reader.vector(1)
  const ciphers = reader.vector(2)
  const compressions = reader.vector(1)
  if (!session || session.length > 32 || !ciphers || ciphers.length < 2 || ciphers.length % 2 !== 0 || !compressions?.length)
    return malformed
  if (reader.left === 0) return undefined
  const extensions = reader.vector(2)
  if (!extensions || reader.left !== 0) return malformed
  const list = new Reader(extensions)
  const seen = new Set<number>()
  let found: Buffer | undefined
  while (list.left > 0) {
    const type = list.take(2)?.readUInt16BE(0)
    const body = list.vector(2)
    if (type === undefined || !body || seen.has(type)) return malformed
    seen.add(type)
    if (type === wanted) found = body
  }
  return found
}

/**
 * Parses the server_name extension. It must have exactly one host_name entry (RFC 6066 3), with only characters that a service name allows.
 */
function hostName(extension: Buffer): Peek {
  const outer = new Reader(extension)
  const list = outer.vector(2)
  if (!list || outer.left !== 0) return malformed
  const reader = new Reader(list)
  const type = reader.take(1)
  const name = reader.vector(2)
  if (type?.[0] !== 0 || !name || reader.left !== 0 || name.length === 0 || name.length > 1023) return malformed
  const sni = name.toString('latin1')
  return /^[A-Za-z0-9._~-]+$/.test(sni) ? { state: 'done', sni: sni.toLowerCase() } : malformed
}

/** Reads from a buffer. Returns undefined for anything beyond its end. */
class Reader {
  readonly #bytes: Buffer
  #at = 0

  constructor(bytes: Buffer) {
    this.#bytes = bytes
  }

  get left(): number {
    return this.#bytes.length - this.#at
  }

  take(count: number): Buffer | undefined {
    if (count > this.left) return undefined
    this.#at += count
    return this.#bytes.subarray(this.#at - count, this.#at)
  }

  /** Reads a vector that is preceded by its length in `width` bytes. */
  vector(width: 1 | 2): Buffer | undefined {
    const length = this.take(width)?.readUIntBE(0, width)
    return length === undefined ? undefined : this.take(length)
  }
}
