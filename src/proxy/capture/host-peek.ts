/**
 * Reads the host name that a captured client asks for, from its ClientHello or its first HTTP/1.1 request. Used only on the ports of a
 * `Destination` with a host name.
 */
import type { Socket } from 'node:net'
import { maxHelloBytes, peekServerName } from '../identity/sni-peek.ts'

/** How long to wait for the host name. A client may send nothing, because it waits for the server to speak first. */
const timeoutMs = 1000

/** Returns the host name in the first bytes of a connection: empty if there is none, undefined if more bytes are needed. */
export function hostIn(bytes: Buffer): string | undefined {
  const hello = peekServerName(bytes)
  if (hello.state !== 'refused') return hello.state === 'done' ? hello.sni : undefined
  const [head = '', rest] = bytes.toString('latin1', 0, maxHelloBytes).split('\r\n\r\n')
  if (!/^[A-Z]+(?: |$)/.test(head)) return ''
  if (rest === undefined && bytes.length < maxHelloBytes) return undefined
  return /\r\nhost:[ \t]*([\w.-]+)/i.exec(head)?.[1]!.toLowerCase() ?? ''
}

/** Reads until the host name is known. Calls `then` with the socket paused, and with the bytes that were read. */
export function peekHost(socket: Socket, then: (host: string, bytes: Buffer) => void): void {
  let bytes = Buffer.alloc(0)
  const finish = (host = '') => {
    clearTimeout(timer)
    socket.off('data', read).pause()
    if (!socket.destroyed) then(host, bytes)
  }
  const read = (chunk: Buffer) => {
    const host = hostIn((bytes = Buffer.concat([bytes, chunk])))
    if (host !== undefined) finish(host)
  }
  const timer = setTimeout(finish, timeoutMs).unref()
  socket.on('data', read)
}
