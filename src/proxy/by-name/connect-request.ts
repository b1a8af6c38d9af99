/** Reads the CONNECT request (RFC 9110 9.3.6) with which a connection to the HTTP proxy port may begin. Its fields are never forwarded, so they are skipped. */
import type { Socket } from 'node:net'
import { splitHostPort, type HostPort } from '../../lib/address.ts'
import { validHost } from '../http1/head.ts'
import { defaultHttp1Limits } from '../http1/limits.ts'

const method = 'CONNECT '

type FirstRequest = HostPort | 'other' | 'malformed'

/** `length` is the number of bytes that were used. Undefined if more are needed. */
export function parseConnect(text: string): { request: FirstRequest; length: number } | undefined {
  if (!method.startsWith(text.slice(0, method.length))) return { request: 'other', length: 0 }
  const end = /\n\r?\n/.exec(text.slice(0, defaultHttp1Limits.headBytes))
  if (end === null) return text.length < defaultHttp1Limits.headBytes ? undefined : { request: 'malformed', length: 0 }
  const authority = /^CONNECT (\S+) HTTP\/1\.[01]\r?\n/.exec(text)?.[1] ?? ''
  return { request: (validHost(authority) && splitHostPort(authority)) || 'malformed', length: end.index + end[0].length }
}

/** Calls back with the socket paused, and the unused bytes put back. */
export function readConnect(socket: Socket, then: (request: FirstRequest) => void): void {
  let text = ''
  const close = () => socket.destroy()
  const timer = setTimeout(close, defaultHttp1Limits.headTimeoutMs).unref()
  const stop = () => {
    clearTimeout(timer)
    socket.off('data', read).off('end', close).off('close', stop)
  }
  const read = (chunk: Buffer) => {
    const parsed = parseConnect((text += chunk.toString('latin1')))
    if (parsed === undefined) return
    socket.pause()
    stop()
    if (parsed.length < text.length) socket.unshift(Buffer.from(text.slice(parsed.length), 'latin1'))
    then(parsed.request)
  }
  socket.on('data', read).on('end', close).on('close', stop)
}
