/** HTTP/2: streams get the same events however the bytes are split, each closes once, and no line break gets into a forwarded field. */
import assert from 'node:assert/strict'
import { readResponse, RequestFields, trailersOf } from '../../../src/proxy/http2/fields.ts'
import { defaultHttp2Limits } from '../../../src/proxy/http2/limits.ts'
import { Http2Session, type Head } from '../../../src/proxy/http2/wire/session.ts'
import { block, frame, frames, request } from '../../proxy/http2/frames.ts'
import * as wire from '../../proxy/http2/wire/hand.ts'
import { settle } from '../../support/fake-clock.ts'
import { HandSocket } from '../../support/network/hand-socket.ts'
import { streamInput, streamSeed, type Role } from '../input.ts'

export const covers = ['proxy/http2/wire']

export const seeds = () =>
  (['client', 'server'] as const).map(role => {
    const head = role === 'server' ? request('/a?b', [['content-length', '4']], 'POST') : block([[':status', '200']])
    return streamSeed(
      role,
      role === 'server' ? wire.prefaceText : '',
      wire.settings([1, 100], [4, 10], [3, 10], [5, 20_000]),
      frame(frames.settings, wire.flags.ack, 0),
      ...[1, 3, 5].map(id => frame(frames.headers, wire.flags.endHeaders, id, head)),
      wire.dataFrame(1, wire.padded(Buffer.from('body'), 3), wire.flags.padded),
      wire.windowUpdate(0, 1000),
      wire.windowUpdate(1, 1000),
      frame(frames.headers, wire.flags.endStream, 1, block([['x', 'y']])),
      frame(frames.continuation, wire.flags.endHeaders, 1, block([['cookie', 'y']])),
      wire.dataFrame(3, 'body', wire.flags.endStream),
      frame(frames.ping, 0, 0, Buffer.alloc(8)),
      frame(frames.priority, 0, 5, Buffer.alloc(5)),
      wire.resetFrame(5, 8),
      wire.goawayFrame(5),
    )
  })

const limits = { ...defaultHttp2Limits, headerListBytes: 1000, headerCount: 12, idleFrameBurst: 10_000, lingerMs: 0 }
const assertForwardable = (fields: string[] = []) => assert.doesNotMatch(fields.join(''), /[\r\n]/)

class Owner extends wire.Recorder {
  override headers(head: Head, end: boolean): void {
    readResponse(head)
    assertForwardable(trailersOf(head))
    super.headers(head, end)
  }
}

async function receive(role: Role, reads: Buffer[]) {
  const socket = new HandSocket()
  const owners: Owner[] = []
  const session = new Http2Session(socket, role, limits, {
    request(stream, head, end) {
      owners.push((stream.owner = Object.assign(new Owner(), { stream })))
      const fields = new RequestFields()
      if (fields.read(head, end, limits) < 0) return stream.reset(1)
      assertForwardable(fields.outgoing())
      stream.sendHeaders([':status', '200'], undefined, false)
      stream.sendData(Buffer.alloc(100), true)
    },
    closed() {},
  })
  if (role === 'client')
    while (owners.length < 3) {
      const owner = new Owner()
      owner.stream = session.request(wire.get, undefined, owners.length === 1, owner)!
      owners.push(owner)
    }
  for (const read of reads) session.read(read)
  session.destroy(0)
  await settle()
  socket.destroy()
  assert.deepEqual([session.streams.size, session.sending.unsent], [0, 0])
  assert.ok(owners.every(({ ends, log }) => ends === 1 && log.at(-1)!.startsWith('closed')))
  return owners.map(({ log, chunks }) => ({ events: log.filter(line => !line.startsWith('data')), body: Buffer.concat(chunks) }))
}

export async function fuzz(input: Buffer): Promise<boolean> {
  const { role, bytes, reads } = streamInput(input)
  const [whole, split] = await Promise.all([receive(role, [bytes]), receive(role, reads)])
  assert.deepEqual(split, whole)
  return whole.some(({ body }) => body.length > 0)
}
