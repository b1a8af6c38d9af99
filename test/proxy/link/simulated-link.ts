/** Two real sessions, of the multiplexer or of HTTP/2, on a link with a delay, a rate and an unbounded queue, in simulated time. */
import { Duplex } from 'node:stream'
import type { Test } from 'tap'
import { defaultWireLimits } from '../../../src/proxy/http2/wire/limits.ts'
import { Http2Session } from '../../../src/proxy/http2/wire/session.ts'
import { TimerWheel } from '../../../src/proxy/io/timer-wheel.ts'
import type { LinkMonitor } from '../../../src/proxy/link/link-monitor.ts'
import { linkProfiles } from '../../../src/proxy/link/timing.ts'
import { MuxSession } from '../../../src/proxy/mux/session.ts'
import { FakeClock } from '../../support/fake-clock.ts'

export interface Shape {
  rttMs: number
  mbits: number
}

/** An endless response. Its reader stops after `limit` bytes, and its sender while `isSending` is false. */
export interface Download {
  read: number
  buffered(): number
  isSending: boolean
}

const stepMs = 4
const chunk = Buffer.alloc(64 * 1024)

class End extends Duplex {
  readonly onTheWay: { dueMs: number; bytes: Buffer }[] = []
  busyUntilMs = 0
  writes = 0
  readonly #clock: FakeClock
  readonly #shape: Shape

  constructor(clock: FakeClock, shape: Shape) {
    super()
    this.#clock = clock
    this.#shape = shape
  }

  override _read(): void {}

  override _write(data: Buffer, _encoding: string, done: () => void): void {
    this.writes += 1
    for (let at = 0; at < data.length; at += 16_384) {
      const bytes = Buffer.from(data.subarray(at, at + 16_384))
      this.busyUntilMs = Math.max(this.busyUntilMs, this.#clock.monotonicMs()) + bytes.length / (this.#shape.mbits * 125)
      this.onTheWay.push({ dueMs: this.busyUntilMs + this.#shape.rttMs / 2, bytes })
    }
    done()
  }
}

interface Sessions {
  sender: LinkMonitor
  download(limit?: number): Download
}

function muxSessions(near: End, far: End, timers: TimerWheel): Sessions {
  const downloads = new Map<number, Download>()
  const server = new MuxSession(far, {
    role: 'server',
    timers,
    limits: { maxStreams: 1000 },
    use: () => ({ isAwaited: true }),
    onStream: stream => {
      const pump = () => {
        while (downloads.get(stream.id)!.isSending && stream.write(chunk));
      }
      stream.on('drain', pump).on('data', pump)
    },
  })
  const client = new MuxSession(near, { role: 'client', timers, limits: { maxStreams: 1000 } })
  for (const { link } of [client, server]) link.ping()
  return {
    sender: server.link,
    download(limit = Infinity) {
      const stream = client.open()!
      const download = { read: 0, buffered: () => stream.readableLength, isSending: true }
      downloads.set(stream.id, download)
      stream.on('data', ({ length }: Buffer) => (download.read += length) >= limit && stream.pause()).write('go')
      return download
    },
  }
}

function http2Sessions(near: End, far: End, timers: TimerWheel): Sessions {
  const ignoring = { headers() {}, data() {}, sent() {}, closed() {} }
  const limits = { ...defaultWireLimits, heldBytes: 1000 * defaultWireLimits.streamWindowBytes }
  const request: ConstructorParameters<typeof Http2Session>[3]['request'] = stream => {
    const pump = () => {
      while (!stream.isBlocked) stream.sendData(chunk, false)
    }
    stream.owner = { ...ignoring, sent: pump }
    stream.sendHeaders([':status', '200'], undefined, false)
    pump()
  }
  const server = new Http2Session(far, 'server', limits, { request, closed() {} }, timers.clock)
  const client = new Http2Session(near, 'client', limits, { closed() {} }, timers.clock)
  for (const session of [client, server]) {
    session.measureLink()
    session.link.profile = linkProfiles.sidecar
    const use = { hasStreams: true, hasInFlight: true, isAwaited: true, isIdle: false, measuresRtt: true }
    timers.add({ check: nowMs => session.link.check(nowMs, use) })
  }
  return {
    sender: server.link,
    download(limit = Infinity) {
      let buffered = 0
      const download = { read: 0, buffered: () => buffered, isSending: true }
      const data = ({ length }: Buffer) => {
        if (download.read >= limit) return void (buffered += length)
        download.read += length
        stream.consumed(length)
      }
      const stream = client.request([':method', 'GET', ':scheme', 'http', ':path', '/'], undefined, true, { ...ignoring, data })!
      return download
    },
  }
}

export async function simulatedLink(t: Test, protocol: 'mux' | 'http2', shape: Shape) {
  const clock = new FakeClock()
  const [near, far] = [new End(clock, shape), new End(clock, shape)]
  const sessions = (protocol === 'mux' ? muxSessions : http2Sessions)(near, far, new TimerWheel(clock, 250))
  const deliver = ({ onTheWay }: End, to: End) => {
    while (onTheWay.length > 0 && onTheWay[0]!.dueMs <= clock.monotonicMs()) to.push(onTheWay.shift()!.bytes)
  }
  /** Returns the mean time that a small response would have waited in the queue. */
  const run = async (ms: number, eachStep?: () => void) => {
    let queuedMs = 0
    for (let left = ms; left > 0; left -= stepMs) {
      await clock.advance(stepMs)
      deliver(near, far)
      deliver(far, near)
      await clock.advance(0)
      queuedMs += Math.max(0, far.busyUntilMs - clock.monotonicMs())
      eachStep?.()
    }
    return queuedMs / (ms / stepMs)
  }
  /** The most packets that the receiver had in flight. The writes of a step are one packet, whose TCP acknowledgement queues behind the download. */
  const receiverPackets = async (ms: number) => {
    let packets: { arrivesMs: number; acknowledgedMs: number }[] = []
    let { writes } = near
    let most = 0
    await run(ms, () => {
      const nowMs = clock.monotonicMs()
      if (near.writes > writes) packets.push({ arrivesMs: nowMs + shape.rttMs / 2, acknowledgedMs: Infinity })
      writes = near.writes
      for (const packet of packets)
        if (nowMs < packet.arrivesMs) packet.acknowledgedMs = Math.max(packet.arrivesMs, far.busyUntilMs) + shape.rttMs / 2
      packets = packets.filter(({ acknowledgedMs }) => acknowledgedMs > nowMs)
      most = Math.max(most, packets.length)
    })
    return most
  }
  /** The time in which the sender left the link unused. */
  const idleMs = async (ms: number) => {
    let steps = 0
    await run(ms, () => (steps += Number(far.busyUntilMs < clock.monotonicMs())))
    return steps * stepMs
  }
  /** The next packet, and all behind it, wait for its retransmission. */
  const losePacket = () => {
    far.onTheWay[0]!.dueMs += 1.4 * shape.rttMs
  }
  const close = () => {
    near.destroy()
    far.destroy()
    return clock.advance(0)
  }
  t.teardown(close)
  await run(1000)
  return { ...sessions, run, receiverPackets, idleMs, losePacket, close }
}
