/** The caller's app: it begins calls at a given rate, whatever became of the earlier ones, and gives up on each after 2 s. */
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'
import { Client, credentials, Metadata } from '@grpc/grpc-js'
import { call } from '../../test/support/processes.ts'
import { whoMethod, type Protocol } from './protocols.ts'

export const callsPerSecond = 50
export const users = 23
const timeoutMs = 2000

export interface Call {
  user: string
  /** The instance that has served the call; undefined if the call has failed. */
  instance: string | undefined
  ms: number
}

interface Caller {
  call(user: string): Promise<string | undefined>
  close?(): void
}

const callers: Record<Protocol, (host: string, port: number) => Caller> = {
  http: (host, port) => ({
    async call(user) {
      const response = await call(port, '/', { host, timeoutMs, headers: { 'x-user': user } })
      return response.status === 200 ? response.text : undefined
    },
  }),
  grpc(host, port) {
    const client = new Client(`${host}:${port}`, credentials.createInsecure(), { 'grpc.use_local_subchannel_pool': 1 })
    const { path, requestSerialize, responseDeserialize } = whoMethod
    return {
      call: user =>
        new Promise(resolve => {
          const metadata = Metadata.fromHttp2Headers({ 'x-user': user })
          const options = { deadline: Date.now() + timeoutMs }
          client.makeUnaryRequest(path, requestSerialize, responseDeserialize, user, metadata, options, (_, name) => resolve(name))
        }),
      close: () => client.close(),
    }
  },
  tcp: (host, port) => ({
    async call(user) {
      const socket = connect({ host, port, signal: AbortSignal.timeout(timeoutMs) })
      socket.write(user)
      return (await text(socket)) || undefined
    },
  }),
}

/** Calls per second, by the seconds since the load began. */
export type Rate = (seconds: number) => number

/** Returns the calls in the order in which they began. */
export async function load(
  protocol: Protocol,
  host: string,
  port: number,
  seconds: number,
  rate: Rate = () => callsPerSecond,
): Promise<Call[]> {
  const caller = callers[protocol](host, port)
  const timed = async (user: string): Promise<Call> => {
    const beganMs = performance.now()
    const instance = await caller.call(user).catch(() => undefined)
    return { user, instance, ms: performance.now() - beganMs }
  }
  const calls: Promise<Call>[] = []
  // The calls follow a schedule, so that late timers do not lower the rate.
  for (let dueMs = 0, startMs = performance.now(); dueMs < seconds * 1000; dueMs += 1000 / rate(dueMs / 1000)) {
    await delay(Math.max(0, startMs + dueMs - performance.now()))
    calls.push(timed(`user-${calls.length % users}`))
  }
  return Promise.all(calls).finally(() => caller.close?.())
}
