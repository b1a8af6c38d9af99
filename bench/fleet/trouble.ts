/**
 * What one customer's trouble costs the others, at a vendor with 1 GiB. Every customer holds a pool of idle connections to the vendor's
 * database. One of them then opens thousands of connections and is sent as many, while the others are called in turn.
 */
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { createServer, type Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { until } from '../../test/support/processes.ts'
import { forEachOf } from '../agent-under-test.ts'
import { quantile } from '../path/statistics.ts'
import { portOf, probedCustomers, troubledCustomer, type Fleet } from './fleet.ts'
import { MemoryLimit } from './memory-limit.ts'
import { flood, requests, writeForever } from './orders.ts'

const poolSize = 10
const floodSize = 3000
const phaseMs = 20_000
/** The kernel would otherwise absorb megabytes for each stalled connection before a proxy buffers any, as it cannot on a small host. */
const smallSocketBuffers = 'for name in rmem wmem; do echo 4096 65536 131072 > /proc/sys/net/ipv4/tcp_$name; done'
const hungRequest = 'POST / HTTP/1.1\r\nHost: db\r\nContent-Length: 1000000000000\r\n\r\n'

interface Trouble {
  /** What the customer's connections ask of the database. */
  request: keyof typeof requests
  /** The vendor's connections to the customer keep sending. */
  isUpload: boolean
  /** The customer's process is frozen. */
  isSilent?: boolean
}

const troubles: Record<string, Trouble> = {
  hangs: { request: 'echo', isUpload: false },
  'goes silent': { request: 'echo', isUpload: true, isSilent: true },
  'stops reading': { request: 'download', isUpload: true },
  'floods a database that has stopped reading': { request: 'upload', isUpload: false },
}

/** Returns the connections that have stalled. */
function startDatabase(): Set<Socket> {
  const stalled = new Set<Socket>()
  const serve = (socket: Socket) =>
    socket.once('data', bytes => {
      const request = bytes.toString('latin1', 0, 1)
      if (request === requests.echo) return void socket.pipe(socket).write(bytes)
      stalled.add(socket.pause())
      if (request === requests.download) writeForever(socket)
    })
  createServer(socket => serve(socket.on('error', () => {}))).listen({ port: 5432, host: '127.0.0.1', backlog: 4096 })
  return stalled
}

/** Each round is a query on a pooled connection and a new call in each direction. Only the probed customers are timed. */
async function callOthers(fleet: Fleet, others: number[], work: Promise<unknown>): Promise<string> {
  const [times, state] = [[] as number[], { isDone: false, rounds: 0, failures: 0, peakMiB: 0 }]
  const callInTurn = async (numbers: number[], isTimed: boolean) => {
    for (let turn = 0; !state.isDone; turn++, await delay(25)) {
      const [number, beganMs] = [numbers[turn % numbers.length]!, performance.now()]
      const results = await Promise.all([fleet.order(number, { kind: 'query', count: 1 }), fleet.works(number)])
      if (isTimed) times.push(performance.now() - beganMs)
      state.rounds += 1
      state.failures += results.filter(isOk => !isOk).length
    }
  }
  const timer = setInterval(
    () =>
      (state.peakMiB = Math.max(
        state.peakMiB,
        fleet.memoryMiB.reduce((a, b) => a + b),
      )),
    1000,
  )
  const calling = [callInTurn(others.slice(0, probedCustomers), true), callInTurn(others.slice(probedCustomers), false)]
  await work.finally(() => (state.isDone = true))
  await Promise.all(calling)
  clearInterval(timer)
  const latency = `p50 ${quantile(times, 0.5).toFixed(1)} ms, p99 ${quantile(times, 0.99).toFixed(1)} ms`
  return `${state.failures} of ${3 * state.rounds} calls failed; ${latency}; at most ${state.peakMiB.toFixed(0)} MiB`
}

export async function measureTrouble(fleet: Fleet, size: number, report: (text: string) => void): Promise<void> {
  for (const prefix of ['', 'ip netns exec customers ']) execFileSync('sh', ['-c', `${prefix}sh -c '${smallSocketBuffers}'`])
  const [stalled, limit] = [startDatabase(), new MemoryLimit(`isthmus-bench-${randomUUID()}`, 1024)]
  fleet.hasDatabase = true
  await fleet.startVendor(limit)
  await fleet.add()
  await forEachOf(size - 1, () => fleet.add(), 6)
  await forEachOf(size, number => until(`c${number} has its pool`, () => fleet.order(number, { kind: 'pool', count: poolSize }), 60_000), 4)
  const others = Array.from({ length: size }, (_, number) => number).filter(number => number !== troubledCustomer)
  const livePools = async () => {
    let live = 0
    for (const number of others) live += Number(await fleet.order(number, { kind: 'query', count: poolSize }))
    return `${live} of ${others.length} pools answer on all connections; ${limit.killedProcesses} processes were killed`
  }
  report(`with ${size * poolSize} pooled connections, ${await callOthers(fleet, others, delay(phaseMs))}; ${await livePools()}`)
  const troubled = await fleet.processOf(troubledCustomer)
  for (const [name, { request, isUpload, isSilent }] of Object.entries(troubles)) {
    let sent: Socket[] = []
    const cause = async () => {
      await fleet.order(troubledCustomer, { kind: 'flood', count: floodSize, request })
      if (isSilent) troubled.kill('SIGSTOP')
      sent = await flood(portOf(troubledCustomer), floodSize, hungRequest, isUpload)
      await delay(phaseMs)
    }
    report(`while one ${name}, ${await callOthers(fleet, others, cause())}; ${await livePools()}`)
    console.log((await fleet.run('status').catch(String)).replace(/^(?!.*reached).*\n?/gm, ''))
    troubled.kill('SIGCONT')
    for (const each of [...sent, ...stalled]) each.destroy()
    stalled.clear()
    await fleet.order(troubledCustomer, { kind: 'flood', count: 0, request })
    await until('the customer has recovered', () => fleet.works(troubledCustomer), 120_000)
  }
  await fleet.stopVendor()
  limit.remove()
}
