/** The load generator. It serves all rounds, so that its own code stays compiled. `GET /KIND?port=P&seconds=S` runs one. Argument: its port. */
import { createServer } from 'node:http'
import { messageOf } from '../../../src/lib/errors.ts'
import type { Loaded } from '../load.ts'
import { quantile } from '../statistics.ts'
import { openCallers, type Caller } from './callers.ts'
import { callAt } from './kinds.ts'

let calls = 0

async function load(url: URL): Promise<Loaded> {
  const all = await openCallers(callAt(url.pathname).kind, Number(url.searchParams.get('port')))
  const startMs = performance.now()
  const endMs = startMs + Number(url.searchParams.get('seconds')) * 1000
  const durations: number[] = []
  async function repeat(caller: Caller): Promise<void> {
    for (let beganMs = startMs; beganMs < endMs; beganMs += durations.at(-1)!) {
      await caller.call(++calls)
      durations.push(performance.now() - beganMs)
    }
  }
  await Promise.all(all.map(repeat)).finally(() => all.forEach(each => each.close()))
  return {
    requests: durations.length,
    errors: 0,
    seconds: (performance.now() - startMs) / 1000,
    meanMs: durations.reduce((sum, each) => sum + each, 0) / durations.length,
    p50Ms: quantile(durations, 0.5),
    p99Ms: quantile(durations, 0.99),
  }
}

createServer((request, response) => {
  load(new URL(request.url!, 'http://client')).then(
    loaded => response.end(JSON.stringify(loaded)),
    (error: unknown) => response.writeHead(500).end(messageOf(error)),
  )
}).listen(Number(process.argv[2]), '127.0.0.1')
