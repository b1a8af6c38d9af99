/** A webhook and a heartbeat monitor on loopback, with the files that hold their URLs. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import type { Test } from 'tap'
import { pollMs } from '../../src/agent/operations/notify/problem-changes.ts'
import { FakeClock } from './fake-clock.ts'
import { temporaryDirectory } from './temporary-directory.ts'

export type Item = Record<'ID' | 'Kind' | 'Severity' | 'Peer' | 'Service' | 'Text', string>
export type Message = Record<'text' | 'ID' | 'Event' | 'Node', string> & Record<'Began' | 'Ended' | 'Unknown', Item[]>

/** A status of 0 leaves the request unanswered. */
export type Reply = { status: number; body?: string; headers?: Record<string, string> }

export async function startReceiver(t: Test) {
  const state = { beats: 0, paths: [] as string[], beatReply: 'OK', reply: (_body: string): Reply => ({ status: 200 }) }
  const messages: Message[] = []
  const server = createServer(async (request, response) => {
    if (request.url === '/beat') return void response.end(((state.beats += 1), state.beatReply))
    const received = await text(request)
    state.paths.push(request.url!)
    messages.push(JSON.parse(received) as Message)
    const { status, body, headers } = state.reply(received)
    if (status !== 0) response.writeHead(status, { location: '/beat', ...headers }).end(body)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => server.close().closeAllConnections())
  const origin = `http://localhost:${(server.address() as AddressInfo).port}`
  const directory = temporaryDirectory('hooks')
  const files = { notifyUrlFile: join(directory, 'notify'), heartbeatUrlFile: join(directory, 'beat') }
  writeFileSync(files.notifyUrlFile, `${origin}/s3cret\n`)
  writeFileSync(files.heartbeatUrlFile, `${origin}/beat`)
  return { state, messages, server, origin, files }
}

/** The clock of one notifier. */
export class PollClock extends FakeClock {
  #onIdle = () => {}

  override after(ms: number, callback: () => void) {
    if (ms === pollMs) this.#onIdle()
    return super.after(ms, callback)
  }

  /** Runs the next poll, and resolves when it has ended. */
  async poll(): Promise<void> {
    const ended = new Promise<void>(resolve => (this.#onIdle = resolve))
    await this.advance(pollMs)
    await ended
  }
}
