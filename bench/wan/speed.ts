/** The parts that measure a working link: throughput, latency, and latency beside a download. */
import { pump, type CallOptions, type Result } from './client.ts'
import { sleep, type Shape } from './network.ts'
import { contenders, describe, failures, quantileMs, table, usualShape, type Column, type Part, type Settings } from './part.ts'
import type { Path } from './paths.ts'

/** Mbit/s of one stream at its receiver, over `seconds` after `warmUp`; or the error that broke it. */
export async function streamRate(path: Path, direction: 'down' | 'up', warmUp: number, seconds: number): Promise<number | string> {
  const { client } = path
  const limit = { seconds: warmUp + seconds + 0.1 }
  const stream =
    direction === 'down' ? client.call('/down/Infinity', limit) : client.call('/', { ...limit, send: to => pump(to, Infinity) })
  const sample = async (after: number) => {
    await sleep(after)
    return { bytes: direction === 'down' ? client.received : await path.uploaded(), ms: performance.now() }
  }
  const [first, last, { error = 'truncated' }] = await Promise.all([sample(warmUp), sample(warmUp + seconds), stream])
  return error === 'timeout' ? ((last.bytes - first.bytes) * 8) / (last.ms - first.ms) / 1000 : error
}

/** Limits the Mbit/s of all links together to what two cores carry with time to spare. */
class Capacity {
  #free = 240

  async use<T>(rate: number, run: () => Promise<T>): Promise<T> {
    // A slow link also wakes its processes for nearly every packet.
    const share = Math.min(Math.max(rate, Math.min(6 * rate, 120)), 240)
    while (this.#free < share) await sleep(0.05)
    this.#free -= share
    return run().finally(() => (this.#free += share))
  }
}

/** Under loss, CUBIC stays near the bound of Mathis et al.; BBR fills the link. */
function expectedRate({ rtt, rate, loss }: Shape, { congestionControl }: Settings): number {
  return Math.min(rate || Infinity, congestionControl === 'cubic' ? 15 / rtt / Math.sqrt(loss / 100) : Infinity)
}

/** From fast to slow, because a connection needs long to recover from a slower link. */
function throughputShapes({ shapes }: Settings): Shape[] {
  const usual = [250, 80].flatMap(rtt => [...[100, 10, 2].map(rate => ({ rtt, rate, loss: 0 })), { rtt, rate: 100, loss: 2 }])
  return [...(shapes ?? usual)].sort((a, b) => a.rtt - b.rtt || a.loss - b.loss || (b.rate || Infinity) - (a.rate || Infinity))
}

export const throughput: Part = {
  start(settings) {
    const firstOfEachRtt = throughputShapes(settings).filter(({ rtt }, i, all) => rtt !== all[i - 1]?.rtt)
    return contenders(settings, firstOfEachRtt)
  },
  async measure(paths, settings) {
    const capacity = new Capacity()
    const measure = async (path: Path) => {
      const rates: Column = {}
      for (const shape of throughputShapes(settings).filter(({ rtt }) => rtt === path.options.shape.rtt)) {
        const expected = expectedRate(shape, settings)
        // On a long, fast link, CUBIC needs about 20 s to recover from the losses at the end of its slow start.
        const seconds = settings.seconds ?? (shape.loss || expected * shape.rtt > 10_000 ? 30 : Math.max(4, shape.rtt / 30))
        await capacity.use(expected, async () => {
          for (const direction of ['down', 'up'] as const) {
            path.link.set(shape)
            rates[`${describe(shape)}, ${direction}`] = await streamRate(path, direction, 1.5 + shape.rtt * 0.014, seconds)
            // Drains what the proxies have queued for the cancelled stream.
            path.link.set({ loss: 0 })
            await path.link.settle(0.1 + shape.rtt / 1000, 20)
          }
        })
      }
      return rates
    }
    const columns = await Promise.all(paths.map(measure))
    const cell = (column: Column, row: string) => {
      const [rate, plain] = [column[row]!, columns.find(each => row in each)!]
      if (typeof rate === 'string') return rate
      return column === plain ? `${rate.toPrecision(3)} Mbit/s` : (rate / Number(plain[row])).toFixed(2)
    }
    const ratios = columns.map(column => Object.fromEntries(Object.keys(column).map(row => [row, cell(column, row)])))
    return table('Throughput of one stream, as a ratio to plain TCP:', paths, ratios)
  },
}

export const latency: Part = {
  start: settings => contenders(settings, settings.shapes ?? [usualShape, { ...usualShape, rtt: 250 }]),
  async measure(paths, { idleSeconds }) {
    const capacity = new Capacity()
    const measure = async ({ client, options: { shape } }: Path) => {
      const roundTrips = async (count: number, url: string, options?: CallOptions) => {
        const results: Result[] = []
        while (results.length < count) results.push(await client.call(url, options))
        return results.find(({ error }) => error)?.error ?? (quantileMs(results, 0.5) / shape.rtt).toFixed(2)
      }
      const link = describe(shape)
      // Two at a time, because paths would wait for each other's CPU time.
      const warm = await capacity.use(120, async () => {
        await roundTrips(8, '/down/100000')
        return {
          [`${link}: 100 kB response`]: await roundTrips(9, '/down/100000'),
          [`${link}: small request`]: await roundTrips(9, '/'),
          [`${link}: new connection`]: await roundTrips(7, '/', { fresh: true }),
        }
      })
      await sleep(idleSeconds)
      return { ...warm, [`${link}: after ${idleSeconds} s idle`]: await roundTrips(1, '/') }
    }
    return table('Time to the complete response, in round trips:', paths, await Promise.all(paths.map(measure)))
  },
}

export const beside: Part = {
  start: settings => contenders(settings, settings.shapes ?? [{ ...usualShape, rate: 20 }]),
  async measure(paths, settings) {
    const { seconds = 7 } = settings
    const capacity = new Capacity()
    const measure = async (path: Path) => {
      await path.client.steady(20, 1)
      const small = sleep(3).then(() => path.client.steady(20, seconds, { seconds: 15 }))
      const [rate, results] = await Promise.all([streamRate(path, 'down', 3, seconds), small])
      const link = describe(path.options.shape)
      return {
        [`${link}: p50, ms`]: quantileMs(results, 0.5),
        [`${link}: p99, ms`]: quantileMs(results, 0.99),
        [`${link}: failed`]: failures(results),
        [`${link}: download, Mbit/s`]: typeof rate === 'string' ? rate : rate.toFixed(1),
      }
    }
    const columns = paths.map(path => capacity.use(Infinity, () => measure(path)))
    return table('20 small requests a second beside a download:', paths, await Promise.all(columns))
  },
}
