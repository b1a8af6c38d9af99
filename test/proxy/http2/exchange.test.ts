/** A connection and its exchanges over a socket that is none, by a clock that is moved by hand. */
import type { Socket } from 'node:net'
import t from 'tap'
import { RequestAttempts } from '../../../src/mesh/balance/request-attempts.ts'
import { TimerWheel } from '../../../src/proxy/io/timer-wheel.ts'
import { serveHttp2 } from '../../../src/proxy/http2/connection.ts'
import type { Http2RequestHandler } from '../../../src/proxy/http2/request-handler.ts'
import { defaultHttp2Limits } from '../../../src/proxy/http2/limits.ts'
import { preface } from '../../../src/proxy/http2/wire/frames.ts'
import { FakeClock } from '../../support/fake-clock.ts'
import { HandSocket } from '../../support/network/hand-socket.ts'
import { until } from '../../support/scenes/proxy-scene.ts'
import { endHeaders, endStream, frame, frames, request } from './frames.ts'

const refusing: Http2RequestHandler = {
  open: () => ({
    refused: { ok: false, status: 404, body: 'nowhere', reason: 'no-route' },
    attempts: new RequestAttempts(),
    connect: () => ({ reset: 'remote connection failure' }),
    reauthorize: () => undefined,
    finished: () => {},
  }),
  internalError: error => t.fail(String(error)),
}

t.test('an answer that its client takes slowly is not cut off by the end of its connection', async t => {
  const clock = new FakeClock()
  const socket = Object.assign(new HandSocket(), { alpnProtocol: 'h2', blocked: true })
  const connection = serveHttp2(socket as unknown as Socket, refusing, defaultHttp2Limits, new TimerWheel(clock))
  socket.push(Buffer.concat([preface, frame(frames.settings, 0, 0), frame(frames.headers, endStream | endHeaders, 1, request())]))
  await until(() => socket.written.length > 0)
  connection.drain()
  await clock.advance(2 * defaultHttp2Limits.lingerMs)
  t.notOk(socket.destroyed)
  const closed = new Promise(resolve => socket.once('close', resolve))
  socket.unblock()
  await until(() => socket.writableFinished)
  await clock.advance(2 * defaultHttp2Limits.lingerMs)
  await closed
})
