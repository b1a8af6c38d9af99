// The app and the callers of a host, at port 8080. With `serve`, it echoes requests. With `call`, it sends POSTs, which no proxy may retry, on
// new and on reused connections, and prints the counts at SIGTERM.
import { Agent, createServer } from 'node:http'
import { setTimeout as delay } from 'node:timers/promises'
import { call } from '../support/processes.ts'

const counts = { passed: 0, failures: [] as string[] }
const stopping = new AbortController()

async function keepCalling(keepAlive: boolean): Promise<void> {
  const agent = new Agent({ keepAlive })
  while (!stopping.signal.aborted) {
    const outcome = await call(8080, '/', { method: 'POST', body: 'order', agent }).then(({ status, text }) => `${status} ${text}`, String)
    if (outcome !== '200 order') counts.failures.push(outcome)
    else if (++counts.passed === 1) console.log('calling')
    await delay(10)
  }
}

if (process.argv[2] === 'serve') {
  createServer((request, response) => request.pipe(response)).listen(8080, '127.0.0.1', () => console.log('serving'))
} else {
  process.once('SIGTERM', () => stopping.abort())
  await Promise.all([true, true, false, false].map(keepCalling))
  console.log(JSON.stringify(counts))
}
