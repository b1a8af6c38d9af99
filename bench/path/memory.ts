/**
 * Resident memory of a pair's processes: after the start, with a thousand open connections that have sent a request, and with a thousand upstreams. Each is
 * measured with a new pair, because used memory is seldom released. Also that of Node apps with the mesh in their processes, and without.
 */
import { connect, type Socket } from 'node:net'
import { messageOf } from '../../src/lib/errors.ts'
import { ResponseReader } from '../../src/cli/commands/diagnostics/load/response-reader.ts'
import { residentBytes } from '../machine/process.ts'
import { wholly } from '../machine/scratch.ts'
import { fieldOf, type Wish as FieldWish } from './contenders.ts'
import type { Ground, Pair } from './pair.ts'
import { loadFromApp } from './pairs/apps.ts'
import type { MemoryReport } from './report.ts'

export const memorySizes = { connections: 1000, upstreams: 1000 } as const
/** Connections opened at the same time. */
const batch = 20
/** Time for a process to settle. */
const restMs = 3000

const appLoad = { seconds: 5, connections: 16, rate: 1000 }

const rest = () => new Promise(resolve => setTimeout(resolve, restMs))

export async function measureMemory(
  ground: Ground,
  wish: FieldWish & { missing(name: string, reason: string): void; progress(text: string): void },
): Promise<MemoryReport[]> {
  const reports: MemoryReport[] = []
  const measureAs = (name: string) => {
    return async (what: string, begin: () => Promise<Pair>, prepare: (pair: Pair) => Promise<() => void>) => {
      wish.progress(`memory: ${name}, ${what}`)
      try {
        const pair = await wholly(begin)
        try {
          const done = await prepare(pair)
          await rest()
          const resident = Object.fromEntries(pair.processes.map(({ role, pid }) => [role, residentBytes(pid)]))
          reports.push({ name, what, resident })
          done()
        } finally {
          await pair.stop()
        }
      } catch (error) {
        wish.missing(`${name} (memory, ${what})`, messageOf(error))
      }
    }
  }
  const nothing = () => Promise.resolve(() => undefined)
  for (const { name, start, startLarge } of fieldOf('http', wish).contenders) {
    if (name === 'direct') continue
    const measure = measureAs(name)
    await measure('idle', () => start(ground), nothing)
    await measure(`${memorySizes.connections} connections`, () => start(ground), hold)
    if (startLarge) await measure(`${memorySizes.upstreams} upstreams`, () => startLarge(ground, memorySizes.upstreams), nothing)
  }
  for (const { name, start } of fieldOf('app', wish).contenders.filter(each => /^(?:in-process|direct)/.test(each.name))) {
    const measure = measureAs(`Node apps, ${name}`)
    await measure('idle', () => start(ground), nothing)
    await measure(
      'after 5 s at 1,000 requests a second',
      () => start(ground),
      pair => loadFromApp(pair.port, appLoad).then(nothing),
    )
  }
  return reports
}

/** Opens connections, waits for a response on each, and keeps them open until told to close. */
async function hold({ port }: Pair): Promise<() => void> {
  const sockets: Socket[] = []
  while (sockets.length < memorySizes.connections) {
    sockets.push(
      ...(await Promise.all(Array.from({ length: Math.min(batch, memorySizes.connections - sockets.length) }, () => once(port)))),
    )
  }
  return () => sockets.forEach(socket => socket.destroy())
}

function once(port: number): Promise<Socket> {
  return new Promise((resolve, reject) => {
    const reader = new ResponseReader('GET')
    const socket = connect(port, '127.0.0.1', () => socket.write('GET /small HTTP/1.1\r\nhost: api\r\n\r\n'))
    socket.on('error', reject)
    socket.on('close', () => reject(new Error('a connection was closed')))
    socket.on('data', (chunk: Buffer) => {
      const head = reader.push(chunk)
      if (typeof head === 'object' && head.status === 200) resolve(socket)
      else if (head !== undefined) reject(new Error(typeof head === 'string' ? head : `status ${head.status}`))
    })
  })
}
