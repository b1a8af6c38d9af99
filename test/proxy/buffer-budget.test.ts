// The buffer budget with real sessions: back-pressure, its end, and the last resort.
import { once } from 'node:events'
import { connect as connectHttp2 } from 'node:http2'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { useSharedBuffer } from '../../src/lib/node-internals/socket-reads.ts'
import { toRawSocket } from '../../src/lib/node-internals/raw-socket.ts'
import { readSizeOf } from '../../src/lib/node-internals/read-size.ts'
import { defaultHttp1Limits } from '../../src/proxy/http1/limits.ts'
import { ReplayBuffer } from '../../src/proxy/http1/replay-buffer.ts'
import { defaultWireLimits } from '../../src/proxy/http2/wire/limits.ts'
import { Http2Session } from '../../src/proxy/http2/wire/session.ts'
import type { Http2Stream } from '../../src/proxy/http2/wire/stream.ts'
import { BufferBudget, bufferLimits } from '../../src/proxy/io/buffer-budget.ts'
import { initialWindow } from '../../src/proxy/mux/frames.ts'
import { MuxSession } from '../../src/proxy/mux/session.ts'
import type { MuxStream } from '../../src/proxy/mux/stream.ts'
import { openTunnel } from '../../src/proxy/sockets/tunnel.ts'
import { setLimits } from '../support/limits.ts'
import { tcpPair } from '../support/network/socket-pair.ts'
import { eventually } from '../support/until.ts'

const mebibyte = 1024 * 1024
const budgetBytes = 6 * mebibyte
/** These streams' windows add up to 16 MiB. */
const streamCount = 64
const body = Buffer.alloc(initialWindow, 'x')

function scene(t: Test) {
  setLimits(t, bufferLimits, { budgetBytes, measureEveryBytes: 64 * 1024 })
  const budget = new BufferBudget(() => ['acme', 'globex'])
  const reports = new Map<string, number>()
  const pair = async (party: string) => {
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    const far = connect((server.address() as AddressInfo).port, '127.0.0.1').on('error', () => {})
    const near = useSharedBuffer((await once(server, 'connection'))[0] as Socket).on('error', () => {})
    server.close()
    t.teardown(() => [near, far].forEach(each => each.destroy()))
    budget.add(party, near, () => reports.set(party, (reports.get(party) ?? 0) + 1))
    return { near, far }
  }
  /** Opens streams that each send one window. */
  const send = async (party: string, count: number, onStream: (stream: MuxStream) => void) => {
    const { near, far } = await pair(party)
    const server = new MuxSession(near, { role: 'server', onStream })
    const client = new MuxSession(far, { role: 'client' })
    const opened = Array.from({ length: count }, () => client.open()!)
    for (const stream of opened) stream.write(body)
    return { server, client, opened }
  }
  /** The account is reported at each periodic check, so three reports show that it has been full for a second. */
  const staysFull = (party: string) => eventually(() => (reports.get(party) ?? 0) >= 3)
  return { budget, reports, pair, send, staysFull }
}

t.test('stalled readers pause the session of their partner, and lose nothing', async t => {
  const { budget, reports, send, staysFull } = scene(t)
  const stalled: MuxStream[] = []
  let [received, receivedOfOther] = [0, 0]
  const { server, client } = await send('acme', streamCount, stream => {
    stalled.push(stream.on('data', (bytes: Buffer) => (received += bytes.length)).pause())
  })
  await staysFull('acme')
  t.ok(server.bufferedBytes < budgetBytes, `the partner stays below the budget, with ${server.bufferedBytes} bytes`)
  t.notOk(client.link.isStalled, 'its session does not look stalled')
  t.ok(budget.accounts.get('acme')!.refusesCalls, 'its new calls are refused')
  await send('globex', streamCount, stream => stream.on('data', (bytes: Buffer) => (receivedOfOther += bytes.length)))
  await eventually(() => receivedOfOther === streamCount * body.length)
  t.notOk(reports.has('globex'), 'another partner transfers as before')
  await eventually(() => {
    for (const stream of stalled.splice(0)) stream.resume()
    return received === streamCount * body.length
  })
  await eventually(() => budget.share.total === 0)
  t.notOk(server.isClosed, 'the session has delivered everything')
})

t.test('a reader that waits for its own window does not block the update', async t => {
  const { send } = scene(t)
  setLimits(t, bufferLimits, { budgetBytes: mebibyte, hardFactor: Infinity })
  const echo = (stream: MuxStream) => {
    stream.on('data', (bytes: Buffer) => stream.write(Buffer.concat([bytes, bytes, bytes])) || stream.pause())
    stream.on('drain', () => stream.resume())
  }
  const { opened } = await send('acme', streamCount, echo)
  let echoed = 0
  for (const stream of opened) stream.on('data', (bytes: Buffer) => (echoed += bytes.length))
  await eventually(() => echoed === 3 * streamCount * body.length)
  t.pass('all responses arrive')
})

t.test('if back-pressure cannot hold the budget, only the largest partner loses a connection', async t => {
  const { budget, send } = scene(t)
  const small = await send('globex', 4, stream => stream.pause())
  await eventually(() => small.server.bufferedBytes >= 4 * body.length)
  // These streams are blocked in both directions, so their session has to be read.
  const large = await send('acme', streamCount, stream => stream.pause().write(body))
  for (const stream of large.opened) stream.pause()
  await eventually(() => large.server.isClosed)
  t.notOk(small.server.isClosed, 'the other partner keeps its session')
  t.ok(budget.share.total <= 2 * budgetBytes, 'the bytes are free again')
})

t.test('stalled readers close the window of an HTTP/2 connection', async t => {
  const { pair, staysFull } = scene(t)
  const { near, far } = await pair('acme')
  const unread = new Map<Http2Stream, number>()
  const request = (stream: Http2Stream) => {
    const data = (bytes: Buffer) => void unread.set(stream, (unread.get(stream) ?? 0) + bytes.length)
    stream.owner = { data, headers() {}, sent() {}, closed() {} }
  }
  const server = new Http2Session(near, 'server', defaultWireLimits, { request, closed() {} })
  const client = connectHttp2('http://localhost', { createConnection: () => far, maxSessionMemory: 100 }).on('error', () => {})
  for (let i = 0; i < streamCount; i++)
    client
      .request({ ':method': 'POST' })
      .on('error', () => {})
      .write(body)
  await staysFull('acme')
  t.ok(server.bufferedBytes < budgetBytes, `the partner stays below the budget, with ${server.bufferedBytes} bytes`)
  let received = 0
  await eventually(() => {
    for (const [stream, length] of unread) {
      unread.delete(stream)
      received += length
      stream.consumed(length)
    }
    return received === streamCount * body.length
  })
  t.pass('everything arrives once the readers continue')
})

/** Starts an upload on each of many connections of an app. `unread` has the bytes that no upstream has taken. */
async function uploadFromApp({ pair }: ReturnType<typeof scene>) {
  const unread = new Map<Http2Stream, number>()
  const request = (stream: Http2Stream) => {
    const data = (bytes: Buffer) => void unread.set(stream, (unread.get(stream) ?? 0) + bytes.length)
    stream.owner = { data, headers() {}, sent() {}, closed() {} }
  }
  const pairs = await Promise.all(Array.from({ length: streamCount }, () => pair('acme')))
  const uploads = pairs.map(({ near, far }) => {
    const server: Http2Session = new Http2Session(near, 'server', defaultWireLimits, {
      request,
      closed() {},
      get waitingBytes() {
        return server.receiving.held
      },
    })
    const client = connectHttp2('http://localhost', { createConnection: () => far }).on('error', () => {})
    const upload = client.request({ ':method': 'POST' }).on('error', () => {})
    upload.write(body)
    return upload
  })
  return { unread, uploads }
}

t.test("an app's HTTP/2 connections are paused if their open windows exceed the budget", async t => {
  const made = scene(t)
  setLimits(t, bufferLimits, { stalledPauseMs: Infinity })
  const { unread } = await uploadFromApp(made)
  await made.staysFull('acme')
  const { total } = made.budget.share
  t.ok(total < 1.5 * budgetBytes, `the process stays near the budget, with ${total} bytes`)
  let received = 0
  await eventually(() => {
    for (const [stream, length] of unread) {
      unread.delete(stream)
      received += length
      stream.consumed(length)
    }
    return received === streamCount * body.length
  })
  t.pass('everything arrives once the readers continue')
})

t.test('uploads that an app cancels on paused connections do not keep the account full', async t => {
  const made = scene(t)
  setLimits(t, bufferLimits, { stalledPauseMs: Infinity })
  const { uploads } = await uploadFromApp(made)
  await made.staysFull('acme')
  for (const upload of uploads) upload.destroy()
  Object.assign(bufferLimits, { stalledPauseMs: 100 })
  await eventually(() => made.budget.share.total === 0)
  t.notOk(made.budget.accounts.get('acme')!.refusesCalls, 'new calls are accepted')
})

t.test('copies of request bodies are charged, and given up beyond their part of the budget', async t => {
  const { budget, pair } = scene(t)
  await pair('acme')
  const account = budget.accounts.get('acme')!
  const copy = (bytes: number) => {
    const replay = new ReplayBuffer(defaultHttp1Limits)
    replay.append(body, 0, bytes, -1, undefined, account)
    return replay
  }
  const all = Array.from({ length: 100 }, () => copy(defaultHttp1Limits.replayBytes))
  const keptBytes = all.filter(each => each.isWhole).length * defaultHttp1Limits.replayBytes
  t.equal(keptBytes, budgetBytes * bufferLimits.copiesFraction, 'the first ones are kept')
  await eventually(() => account.bytes === keptBytes)
  t.ok(copy(1000).isWhole, 'a small body is still kept')
  for (const each of all) each.forget()
  t.equal(account.copiedBytes, 0, 'the end of a request frees its part')
})

t.test('the tunnels of a full account read little at a time, and lose nothing', async t => {
  const { budget } = scene(t)
  setLimits(t, bufferLimits, { budgetBytes: 128 * 1024, hardFactor: Infinity })
  // This exceeds what the kernel buffers.
  const upload = Buffer.alloc(24 * mebibyte)
  const open = async () => {
    const [local, remote] = [await tcpPair(t), await tcpPair(t)]
    const [left, right] = [toRawSocket(useSharedBuffer(local.far)), toRawSocket(useSharedBuffer(remote.near))]
    budget.add('acme', right, () => {})
    openTunnel(left, right, { idleMs: Infinity })
    for (const each of [local.near, remote.far]) each.on('error', () => {})
    return { sender: local.near, left, right, reader: remote.far }
  }
  const first = [await open(), await open()]
  for (const { sender } of first) sender.write(upload)
  await eventually(() => first.every(({ left }) => left.isPaused()) && budget.accounts.get('acme')!.isFull)
  const late = await open()
  t.ok(readSizeOf(late.left)!.isLimited, 'a further tunnel has small reads')
  let received = 0
  for (const { reader } of first) reader.on('data', (bytes: Buffer) => (received += bytes.length))
  await eventually(() => received === first.length * upload.length && !readSizeOf(late.left)!.isLimited)
  t.pass('the limit ends when the readers have continued')
})
