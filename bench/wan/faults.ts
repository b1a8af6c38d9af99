/** The parts in which something stops: the link, a gateway, or the readers. */
import type { Readable } from 'node:stream'
import { residentBytes } from '../machine/process.ts'
import { post, trickle, type Client, type Result } from './client.ts'
import { sleep } from './network.ts'
import { contenders, describe, failures, isthmusPaths, quantileMs, table, usualShape, type Column, type Part } from './part.ts'
import { addGateway, type Path } from './paths.ts'

const outcome = ({ error }: Result, isComplete: boolean) => error ?? (isComplete ? 'ok' : 'truncated')

/** Seconds from `sinceMs` to the first call from which on all succeed within `limitMs`. */
function recovery(results: Result[], sinceMs: number, limitMs: number): string {
  const first = results[results.findLastIndex(({ error, ms }) => error !== undefined || ms > limitMs) + 1]
  const seconds = ({ beganMs }: Result) => (Math.max(0, beganMs - sinceMs) / 1000).toFixed(1)
  return first ? seconds(first) : `over ${seconds(results.at(-1)!)}`
}

async function throughBlackout({ client, link, options }: Path, seconds: number): Promise<Column> {
  const lasting = seconds + 4
  const [backMs, stream, waiting, upload, calls] = await Promise.all([
    sleep(2)
      .then(() => link.blackout(seconds))
      .then(() => performance.now()),
    client.call(`/events/${lasting}`),
    client.call('/wait/3', post),
    client.call('/', { send: to => trickle(to, lasting, 16_384) }),
    // TCP doubles its retransmission timeout, so it may resume as long after a black-out as that lasted.
    client.steady(4, 2 * seconds + 6, post),
  ])
  return {
    [`${seconds} s: in-flight stream`]: outcome(stream, stream.bytes === lasting * 4),
    [`${seconds} s: in-flight POST`]: outcome(waiting, waiting.text === '1'),
    [`${seconds} s: in-flight upload`]: outcome(upload, Number(upload.text) === lasting * 4 * 16_384),
    [`${seconds} s: new POSTs that failed`]: failures(calls),
    [`${seconds} s: quick again after, s`]: recovery(calls, backMs, 500 + 4 * options.shape.rtt),
  }
}

export const blackout: Part = {
  start: settings => contenders(settings, [settings.shapes?.[0] ?? usualShape]),
  async measure(paths) {
    const columns = paths.map(async path => ({ ...(await throughBlackout(path, 5)), ...(await throughBlackout(await path.ready(), 20)) }))
    return table(`Black-outs at ${describe(paths[0]!.options.shape)}:`, paths, await Promise.all(columns))
  },
}

/** The link fails while it is quiet, so the first calls find connections that are not yet known to be silent. */
async function throughQuietBlackout({ client, link, options }: Path, idleSeconds: number, seconds: number): Promise<Column> {
  await sleep(idleSeconds)
  const [backMs, calls] = await Promise.all([
    link.blackout(seconds).then(() => performance.now()),
    sleep(1).then(() => client.steady(4, 2 * seconds + 6, post)),
  ])
  return {
    [`${seconds} s: new POSTs that failed`]: failures(calls),
    [`${seconds} s: quick again after, s`]: recovery(calls, backMs, 500 + 4 * options.shape.rtt),
  }
}

export const quiet: Part = {
  start: settings => blackout.start(settings),
  async measure(paths, { idleSeconds }) {
    const columns = paths.map(async path => ({
      ...(await throughQuietBlackout(path, idleSeconds, 5)),
      ...(await throughQuietBlackout(path, idleSeconds, 20)),
    }))
    return table(
      `Black-outs after ${idleSeconds} idle seconds, at ${describe(paths[0]!.options.shape)}:`,
      paths,
      await Promise.all(columns),
    )
  },
}

const near = { ...usualShape, rtt: 20 }
const far = { ...usualShape, rtt: 250 }

export const failover: Part = {
  async start(settings) {
    const paths = await Promise.all(isthmusPaths(settings, near))
    await Promise.all(paths.map(path => addGateway(path, far)))
    return paths
  },
  async measure(paths, { idleSeconds }) {
    const slowMs = 5 * far.rtt
    const measure = async ({ client, link, protocol }: Path) => {
      const load = (seconds: number) => client.steady(5, seconds, { ...post, fresh: protocol === 'tcp', seconds: 20 })
      await load(5)
      const before = await load(12)
      // No response through the far gateway arrives in less than its round-trip time.
      const nearShare = before.filter(({ error, ms }) => !error && ms < far.rtt).length / before.length
      link.set({ down: 1 })
      const after = await load(25)
      link.set({ down: 0 })
      await load(20)
      await sleep(idleSeconds)
      link.set({ down: 1 })
      const afterQuiet = await load(25)
      return {
        'share of the near gateway': `${Math.round(nearShare * 100)} %`,
        'near one lost: POSTs that failed': failures(after),
        [`slower than ${slowMs} ms`]: after.filter(({ ms }) => ms > slowMs).length,
        'slowest, ms': quantileMs(after, 1),
        'quick again after, s': recovery(after, after[0]!.beganMs, slowMs),
        'lost while idle: POSTs that failed': failures(afterQuiet),
        'lost while idle: slowest, ms': quantileMs(afterQuiet, 1),
      }
    }
    return table(`Gateways at ${near.rtt} and ${far.rtt} ms:`, paths, await Promise.all(paths.map(measure)))
  },
}

/** Thousands of full sockets would otherwise exhaust the TCP memory of the whole machine. */
const smallBuffers = { tcp_rmem: '4096 16384 1048576', tcp_notsent_lowat: '16384' }

export const stalled: Part = {
  async start(settings) {
    const starting = isthmusPaths({ ...settings, sysctl: smallBuffers }, settings.shapes?.[0] ?? { ...usualShape, rate: 0 })
    return Promise.all(starting)
  },
  async measure(paths, { seconds = 15 }) {
    const columns: Column[] = []
    for (const path of paths) {
      const proxies = Object.entries({ caller: path.home, exporter: path.west }).flatMap(([side, { pids }]) =>
        ['sidecar', 'gateway'].filter(name => pids.has(name)).map(name => ({ row: `${side}'s ${name}, MiB`, pid: pids.get(name)! })),
      )
      const memory = () => proxies.map(({ pid }) => Math.round(residentBytes(pid) / 2 ** 20))
      const before = memory()
      const clients = Array.from({ length: 20 }, () => path.client.another(65_535))
      const responses: Readable[] = []
      const stall = (client: Client) =>
        new Promise(resolve => {
          const onResponse = (response: Readable, status: number) => resolve(status === 200 && responses.push(response.pause()))
          void client.call('/down/Infinity', { onResponse, seconds: seconds + 600 }).then(resolve)
        })
      // In batches, so that handshakes do not time out behind each other.
      for (const client of clients) await Promise.race([Promise.all(Array.from({ length: 50 }, () => stall(client))), sleep(5)])
      const isSettled = await path.link.settle(1, seconds)
      columns.push({
        ...Object.fromEntries(memory().map((after, i) => [proxies[i]!.row, `${before[i]} → ${after}`])),
        'open responses': responses.filter(({ destroyed }) => !destroyed).length,
        'crossed the link, MiB': `${Math.round(path.link.bytes / 2 ** 20)}${isSettled ? '' : ', still growing'}`,
      })
      for (const each of clients) each.close()
      path.stop()
    }
    return table(`Resident memory before and with 1,000 stalled readers, at ${describe(paths[0]!.options.shape)}:`, paths, columns)
  },
}
