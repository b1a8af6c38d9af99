/**
 * The unix socket on which `isthmus up --foreground` takes requests from other commands: one line of JSON in each direction. Only the
 * owner of the data directory can reach it. The two ends may be of different releases, so fields can only be added.
 */
import { once } from 'node:events'
import { closeSync, existsSync, openSync, rmSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'
import { messageOf } from '../../../lib/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { HostDirectory, Role } from './host-directory.ts'

export type ControlRequest =
  | { action: 'state' }
  | { action: 'restart' | 'hot-restart'; role: Role }
  | { action: 'stop'; purges: boolean }
  | { action: 'names'; isWanted: boolean }

/** The state after the request has been completed. */
export interface ControlReply {
  /** The supervisor's boot and pid namespace. */
  realm: string
  running: Role[]
  hasStopped: boolean
  /** Absent if the supervisor is of a release without `--dns`. */
  hasRoot?: boolean
}

const maxPathBytes = 103
const replyMs = 180_000

/** Returns undefined if the file system has no sockets. Commands then use signals. */
export async function serveControl(
  host: HostDirectory,
  answer: (request: ControlRequest) => Promise<ControlReply>,
): Promise<{ close(): void } | undefined> {
  const reply = async (line: string) => answer(JSON.parse(line) as ControlRequest)
  const server = createServer(socket => {
    const lines = createInterface(socket.on('error', () => {})).on('error', () => {})
    lines.once('line', line => {
      void reply(line)
        .catch((error: unknown) => ({ error: messageOf(error) }))
        .then(result => socket.end(`${JSON.stringify(result)}\n`))
    })
  })
  rmSync(host.path('control', 'socket'), { force: true })
  const { path, release } = socketPath(host)
  try {
    await once(server.listen(path).unref(), 'listening')
    return server.on('close', release)
  } catch {
    release()
    return undefined
  }
}

/** Returns undefined if no supervisor listens, or if it exits before it replies. */
export async function askControl(host: HostDirectory, request: ControlRequest): Promise<ControlReply | undefined> {
  if (!existsSync(host.path('control', 'socket'))) return undefined
  const { path, release } = socketPath(host)
  const socket = connect({ path, timeout: replyMs })
  socket.on('timeout', () => socket.destroy(new UserError('"isthmus up --foreground" does not respond. Resume its process, or kill it.')))
  socket.write(`${JSON.stringify(request)}\n`)
  const line = await text(socket)
    .catch((error: unknown) => (error instanceof UserError ? Promise.reject(error) : ''))
    .finally(release)
  const reply = line === '' ? undefined : (JSON.parse(line) as ControlReply | { error: string })
  if (reply && 'error' in reply) throw new UserError(reply.error)
  return reply
}

/** A path that is too long for a unix socket is reached through the descriptor of its directory. */
function socketPath(host: HostDirectory): { path: string; release: () => void } {
  const path = host.path('control', 'socket')
  if (Buffer.byteLength(path) <= maxPathBytes) return { path, release: () => {} }
  const fd = openSync(host.path('control'), 'r')
  return { path: `/proc/self/fd/${fd}/socket`, release: () => closeSync(fd) }
}
