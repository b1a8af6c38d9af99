/** What the trial does inside the network of one cluster: its apps, calls and traffic. The trial starts this program there, and asks it by messages. */
import { once } from 'node:events'
import { Agent, createServer } from 'node:http'
import { connect, type Socket } from 'node:net'
import { startApps } from '../interop/live/apps.ts'
import * as calls from '../interop/live/calls.ts'
import { fullPace, PacedTraffic, type TrafficReport } from '../support/paced-traffic.ts'
import { call, type Call } from '../support/processes.ts'
import { eventually, within } from '../support/until.ts'

let traffic: { paced: PacedTraffic; report: Promise<TrafficReport>; stop: () => void } | undefined
let held: Socket[] = []

export const onSite = {
  ...calls,
  async startApps(owner: string) {
    const { http, http2, tcp } = await startApps(owner)
    // Sends without end, as fast as it is read.
    const flood = createServer((_request, response) => {
      const more = () => response.write(Buffer.alloc(65_536)) && setImmediate(more)
      response.on('drain', more)
      more()
    }).listen(0, '127.0.0.1')
    await once(flood, 'listening')
    return { http, http2, tcp, flood: (flood.address() as { port: number }).port }
  },
  call: (port: number, path: string, options: Call) => call(port, path, options),
  /** Sends GET and POST requests until `endTraffic`. */
  async startTraffic(port: number, perSecond = fullPace.perSecond) {
    const paced = new PacedTraffic({ httpPorts: [port], pace: { ...fullPace, perSecond, tunnels: 0 } })
    await paced.settled()
    let stop!: () => void
    traffic = { paced, report: paced.during('the step', () => new Promise<void>(resolve => (stop = resolve))), stop }
  },
  async endTraffic() {
    const { paced, report, stop } = traffic!
    stop()
    const { sent, failed } = await report
    await paced.stop()
    return { sent, failed: failed.length, first: failed.slice(0, 3) }
  },
  /** The wall clock at which the first of a series of calls is answered. One begins every 20 ms. */
  firstAnswer(port: number): Promise<number> {
    let timer: NodeJS.Timeout
    const answered = new Promise<number>(resolve => {
      timer = setInterval(async () => (await calls.http(port)).outcome === '200' && resolve(Date.now()), 20)
    })
    return within('a call is answered', answered, 180_000).finally(() => clearInterval(timer))
  },
  /** Opens connections that send `text`, and read nothing unless `reads`. */
  hold(port: number, count: number, text: string, reads = false) {
    for (const socket of held) socket.destroy()
    held = Array.from({ length: count }, () => connect(port, '127.0.0.1').on('error', () => {}))
    for (const socket of held) socket.write(text)
    if (reads) for (const socket of held) socket.resume()
  },
  /** What the first held connection has received after sending `text`. */
  async heldAnswer(text: string) {
    held[0]!.write(text)
    await eventually(() => held[0]!.destroyed || held[0]!.bytesRead >= held[0]!.bytesWritten)
    return String(held[0]!.read(held[0]!.readableLength))
  },
  /** Requests a second of 8 connections. */
  async rate(port: number, seconds: number) {
    const agent = new Agent({ keepAlive: true })
    const endMs = performance.now() + seconds * 1000
    let count = 0
    const caller = async () => {
      while (performance.now() < endMs) count += Number((await call(port, '/1', { agent })).status === 200)
    }
    await Promise.all(Array.from({ length: 8 }, caller))
    agent.destroy()
    return count / seconds
  },
}

process.on('message', async ([id, name, args]: [number, keyof typeof onSite, unknown[]]) => {
  try {
    process.send!([id, await (onSite[name] as (...given: unknown[]) => unknown)(...args)])
  } catch (error) {
    process.send!([id, undefined, String(error)])
  }
})
