/** ClientHello: a prefix of an accepted message is incomplete, trailing bytes are rejected, and the name has only safe characters. */
import assert from 'node:assert/strict'
import { connect } from 'node:tls'
import { peekServerName } from '../../../src/proxy/identity/sni-peek.ts'
import { HandSocket } from '../../support/network/hand-socket.ts'
import { eventually } from '../../support/until.ts'

export const covers = ['proxy/identity/sni-peek.ts']

export async function seeds(): Promise<Buffer[]> {
  const socket = new HandSocket()
  const client = connect({ socket, servername: 'api.default.default.east.external.example.consul' })
  await eventually(() => socket.written.length > 0)
  const hello = Buffer.concat(socket.written)
  client.destroy()
  const record = (part: Buffer) => Buffer.of(22, 3, 1, part.length >> 8, part.length & 255, ...part)
  return [hello, Buffer.concat([hello.subarray(5, 7), hello.subarray(7)].map(record))]
}

export function fuzz(input: Buffer): boolean {
  const result = peekServerName(input)
  if (result.state !== 'done') return false
  assert.match(result.sni, /^[a-z0-9._~-]+$/)
  for (const end of [6, input.length >> 1, input.length - 1]) assert.equal(peekServerName(input.subarray(0, end)).state, 'more')
  assert.equal(peekServerName(Buffer.concat([input, input])).state, 'refused')
  return true
}
