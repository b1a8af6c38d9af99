/**
 * Pooled buffers never show one call's bytes to another. HTTP/1.1, TCP and HTTP/2 calls share the pools of this process, while their
 * readers pause, stall and reset. Every head has a checksum, and every body is compared with its own bytes.
 */
import { once } from 'node:events'
import { createServer, type IncomingHttpHeaders } from 'node:http'
import type { ClientHttp2Session } from 'node:http2'
import { connect, type AddressInfo } from 'node:net'
import type { Readable, Writable } from 'node:stream'
import { setImmediate } from 'node:timers/promises'
import { crc32 } from 'node:zlib'
import t from 'tap'
import { expected, isExpected, sizeOf, under } from '../support/network/cutter.ts'
import { runSeed, seeded } from '../support/seeded.ts'
import { openSession, startApp, startHttp2Scene } from './http2/scene.ts'

t.setTimeout(180_000)

const random = seeded(runSeed)
const mebibyte = 1024 * 1024
const wrong: string[] = []
let lastId = 0

/** A call and the sizes of its bodies. */
interface Call {
  id: number
  up: number
  down: number
}

/** How a caller reads: it begins when `stall` has ended, and resets after `resetAt` bytes. */
interface Reader {
  stall?: Promise<unknown>
  resetAt?: number
}

const newCall = (up = sizeOf(random), down = sizeOf(random)): Call => ({ id: ++lastId, up, down })

function bodyOf(id: number, isResponse: boolean, size: number): Buffer {
  const pieces = Array.from({ length: Math.ceil(size / mebibyte) }, (_, i) => expected(id, isResponse, i * mebibyte, size - i * mebibyte))
  return Buffer.concat(pieces)
}

function fieldsOf(call: Call): Record<string, string> {
  const text = `${call.id} ${call.up} ${call.down} ${expected(call.id, false, 0, 1 + ((call.id * 97) % 3000)).toString('hex')}`
  return { 'x-call': text, 'x-checksum': String(crc32(text)) }
}

function callOf(headers: IncomingHttpHeaders): Call {
  const text = String(headers['x-call'])
  if (String(crc32(text)) !== headers['x-checksum']) wrong.push(`the head ${text.slice(0, 30)}`)
  const [id, up, down] = text.split(' ', 3).map(Number) as [number, number, number]
  return { id, up, down }
}

/** Reads with pauses, and returns what has arrived until the end or a reset. */
async function read(stream: Readable, { stall, resetAt = Infinity }: Reader = {}): Promise<Buffer> {
  const pieces: Buffer[] = []
  let length = 0
  const ended = new Promise(resolve => stream.once('end', resolve).once('close', resolve))
  stream.on('error', () => {})
  await stall
  stream.on('data', (bytes: Buffer) => {
    pieces.push(bytes)
    if ((length += bytes.length) >= resetAt) return void stream.destroy()
    if (random() > 0.2) return
    stream.pause()
    void setImmediate().then(() => stream.resume())
  })
  await ended
  return Buffer.concat(pieces)
}

async function serve(headers: IncomingHttpHeaders, request: Readable, respond: (call: Call) => Writable | undefined): Promise<void> {
  const call = callOf(headers)
  const body = await read(request)
  if (!isExpected(call.id, false, 0, body)) wrong.push(`the request body of ${call.id}`)
  if (body.length === call.up) respond(call)?.end(bodyOf(call.id, true, call.down))
}

function checkResponse(call: Call, headers: IncomingHttpHeaders, body: Buffer, reader: Reader): void {
  if (callOf(headers).id !== call.id) wrong.push(`the response head of ${call.id}`)
  if (!isExpected(call.id, true, 0, body)) wrong.push(`the response body of ${call.id}`)
  if (body.length !== call.down && reader.resetAt === undefined) wrong.push(`the length of response ${call.id}`)
}

/** Sends all requests before it reads a response. */
async function pipeline(port: number, calls: Call[], reader: Reader): Promise<void> {
  const socket = connect(port, '127.0.0.1')
  for (const call of calls) {
    const fields = { host: 'api', ...fieldsOf(call), 'content-length': call.up, ...(call === calls.at(-1) && { connection: 'close' }) }
    const lines = Object.entries(fields).map(([name, value]) => `${name}: ${value}\r\n`)
    socket.write(Buffer.concat([Buffer.from(`POST / HTTP/1.1\r\n${lines.join('')}\r\n`), bodyOf(call.id, false, call.up)]))
  }
  let rest = await read(socket, reader)
  for (const call of calls) {
    const headEnd = rest.indexOf('\r\n\r\n')
    if (headEnd < 0) return void (reader.resetAt ?? wrong.push(`no response to ${call.id}`))
    const lines = rest.toString('latin1', 0, headEnd).split('\r\n')
    const bodyEnd = headEnd + 4 + call.down
    checkResponse(call, Object.fromEntries(lines.map(line => line.split(': '))), rest.subarray(headEnd + 4, bodyEnd), reader)
    rest = rest.subarray(bodyEnd)
  }
}

async function multiplex(session: ClientHttp2Session, calls: Call[], reader: Reader): Promise<void> {
  async function send(call: Call): Promise<void> {
    const stream = session.request({ ':method': 'POST', ':path': '/', ...fieldsOf(call) })
    const [headers] = (await once(stream.end(bodyOf(call.id, false, call.up)), 'response')) as [IncomingHttpHeaders]
    checkResponse(call, headers, await read(stream, reader), reader)
  }
  await Promise.all(calls.map(send))
}

t.test('calls get only their own bytes under pauses, resets and stalled readers', async t => {
  const http1 = createServer({ keepAliveTimeout: 0 }, (request, response) => {
    void serve(request.headers, request, call => response.writeHead(200, { ...fieldsOf(call), 'content-length': call.down }))
  })
  await once(http1.listen(0, '127.0.0.1'), 'listening')
  const http2 = await startApp(
    (stream, headers) => {
      void serve(headers, stream, call => (stream.destroyed ? undefined : (stream.respond(fieldsOf(call)), stream)))
    },
    { maxSessionMemory: 1000 },
  )
  const { port } = http1.address() as AddressInfo
  const scenes = await Promise.all([
    startHttp2Scene(port, { protocol: 'http' }),
    startHttp2Scene(port, { protocol: 'tcp' }),
    startHttp2Scene(http2.port, { protocol: 'http2' }),
  ])
  const session = openSession(scenes[2].port)
  t.teardown(async () => {
    session.destroy()
    await Promise.all(scenes.map(scene => scene.close()))
    http1.close().closeAllConnections()
    http2.close()
  })
  const senders = [
    (calls: Call[], reader: Reader) => pipeline(scenes[0].port, calls, reader),
    (calls: Call[], reader: Reader) => pipeline(scenes[1].port, calls, reader),
    (calls: Call[], reader: Reader) => multiplex(session, calls, reader),
  ]
  async function keepBusy(send: (typeof senders)[number]): Promise<void> {
    for (let round = 0; round < 4; round++) {
      const reader = round % 2 === 0 ? { resetAt: under(random, 400_000) } : {}
      await send([newCall(), newCall(400_000, 400_000), newCall(), newCall()], reader)
    }
  }
  const stall = Promise.all([...senders, ...senders].map(keepBusy))
  // The first response is larger than the kernel's buffers, so the proxies hold a part of it, and the pipelined heads behind it.
  await Promise.all([stall, ...senders.map(send => send([newCall(0, 12 * mebibyte), newCall(), newCall()], { stall }))])
  t.strictSame(wrong, [], `nothing is wrong in ${lastId} calls with the seed ${runSeed}`)
})
