/** A relay to a local port whose bandwidth a test controls: after `throttle`, bytes pass only by `pass`. Nothing is lost, as over TCP. */
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import type { Test } from 'tap'

export async function startSlowLink(t: Pick<Test, 'teardown'>, to: number) {
  const lanes: { way: 'up' | 'down'; queue: Buffer; onto: Socket }[] = []
  let isThrottled = false
  const server = createServer({ noDelay: true }, near => {
    const far = connect({ port: to, host: '127.0.0.1', noDelay: true })
    t.teardown(() => void near.destroy())
    for (const [way, from, onto] of [
      ['up', near, far],
      ['down', far, near],
    ] as const) {
      const lane = { way, queue: Buffer.alloc(0), onto }
      lanes.push(lane)
      from.on('data', (chunk: Buffer) => (isThrottled ? (lane.queue = Buffer.concat([lane.queue, chunk])) : onto.write(chunk)))
      from.on('error', () => {}).on('close', () => onto.destroy())
    }
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  return {
    port: (server.address() as AddressInfo).port,
    throttle: () => void (isThrottled = true),
    /** Stops reading, so that the kernel's buffers fill. */
    block() {
      for (const { onto } of lanes) onto.pause()
    },
    /** Bytes in flight; `up` is from the client. */
    queued: (way: 'up' | 'down') => lanes.reduce((sum, lane) => sum + (lane.way === way ? lane.queue.length : 0), 0),
    /** Delivers up to `bytes` in each direction. */
    async pass(bytes = Infinity) {
      for (const lane of lanes) {
        lane.onto.write(lane.queue.subarray(0, bytes))
        lane.queue = lane.queue.subarray(bytes)
      }
      for (let turn = 0; turn < 5; turn++) await delay(2)
    },
  }
}
