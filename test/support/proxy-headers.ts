// Headers of version 2 of the PROXY protocol.

/** `kind` is version, command, family and transport. Both arguments are in hex. */
export function binaryHeader(kind: string, body: string): Buffer {
  return Buffer.from(`0d0a0d0a000d0a515549540a${kind}${(body.length / 2).toString(16).padStart(4, '0')}${body}`, 'hex')
}

/** From 192.0.2.7:4000 to 192.0.2.1:443. */
export const ipv4Block = 'c0000207c00002010fa001bb'

/** In the layout of AWS's Network Load Balancer: LOCAL with an address family, but a checksum and padding in place of addresses. */
export const paddedHealthCheck = binaryHeader('2011', `0300040102030404004a${'00'.repeat(74)}`)
