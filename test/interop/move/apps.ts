/**
 * The apps of one host, named by the arguments: `api` answers HTTP, `db` echoes bytes, and `web` calls both through its sidecar from SIGUSR2 on. No call is
 * repeated. At SIGTERM it prints its `Calls` as JSON.
 */
import { once } from 'node:events'
import { Agent, createServer as createHttpServer } from 'node:http'
import { connect, createServer, type Socket } from 'node:net'
import { setTimeout as pause } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { call } from '../../support/processes.ts'

export const appsPath = fileURLToPath(import.meta.url)
export const ports = { web: 8080, api: 8081, db: 8082, toApi: 9191, toDb: 9192 } as const

/** The times at which calls began. */
export interface Calls {
  sent: number[]
  failed: { atMs: number; what: string }[]
}

const everyMs = 50
const timeoutMs = 10_000
const loopback = '127.0.0.1'

function httpCaller(path: string, status: number, agent?: Agent): () => Promise<void> {
  return async () => {
    const answer = await call(ports.toApi, path, { timeoutMs, ...(agent && { agent }) })
    if (answer.status !== status) throw new Error(`${answer.status} ${answer.text.slice(0, 200)}`)
  }
}

/** Uses each connection for `lifeMs`. One that is closed earlier fails the next call. */
function tcpCaller(lifeMs: number): () => Promise<void> {
  let open: { socket: Socket; closed: Promise<string>; sinceMs: number } | undefined
  return async () => {
    if (open === undefined) {
      const socket = connect(ports.toDb, loopback).setTimeout(timeoutMs, () => socket.destroy(new Error('no answer in time')))
      open = { socket, closed: once(socket, 'close').then(() => 'closed', String), sinceMs: Date.now() }
    }
    const { socket, closed, sinceMs } = open
    socket.write('x')
    const answer = await new Promise<string>(resolve => {
      socket.once('data', bytes => resolve(String(bytes)))
      void closed.then(resolve)
    })
    if (answer !== 'x' || Date.now() - sinceMs >= lifeMs) {
      socket.destroy()
      open = undefined
    }
    if (answer !== 'x') throw new Error(answer)
  }
}

async function callUntil(over: AbortSignal): Promise<Calls> {
  const calls: Calls = { sent: [], failed: [] }
  const callers = {
    'HTTP, kept alive': httpCaller('/items', 200, new Agent({ keepAlive: true })),
    'HTTP, new connection': httpCaller('/items', 200),
    'HTTP, denied path': httpCaller('/admin', 403, new Agent({ keepAlive: true })),
    'TCP, new connection': tcpCaller(0),
    'TCP, kept for 1 s': tcpCaller(1000),
    'TCP, kept all the time': tcpCaller(Infinity),
  }
  const runs = Object.entries(callers).map(async ([name, send]) => {
    while (!over.aborted) {
      const atMs = Date.now()
      calls.sent.push(atMs)
      await send().catch((error: Error) => calls.failed.push({ atMs, what: `${name}: ${error.message}` }))
      await pause(Math.random() * 2 * everyMs)
    }
  })
  await Promise.all(runs)
  return calls
}

if (process.argv[1] === appsPath) {
  const apps = new Set(process.argv.slice(2))
  const over = new AbortController()
  process.once('SIGTERM', () => over.abort())
  for (const app of ['web', 'api'] as const)
    if (apps.has(app)) createHttpServer({ keepAliveTimeout: 0 }, (_, answer) => answer.end(app)).listen(ports[app], loopback)
  if (apps.has('db')) createServer(socket => socket.on('error', () => {}).pipe(socket)).listen(ports.db, loopback)
  if (apps.has('web')) {
    await once(process, 'SIGUSR2')
    const calls = await callUntil(over.signal)
    await new Promise(resolve => process.stdout.write(JSON.stringify(calls), resolve))
  } else await once(over.signal, 'abort')
  process.exit(0)
}
