/**
 * Runs a worker process of a proxy with --workers. A worker is a proxy without an admin server. It requests all listening sockets from its
 * supervisor, binds those that are not bound yet, and reports which ones it uses. It exits when the supervisor asks it to, or when the
 * supervisor has exited.
 */
import type { AddressInfo, Server } from 'node:net'
import { handleOf, type Handle } from '../../lib/node-internals/handles.ts'
import { handleToPass, socketOfHandle } from '../../lib/node-internals/passed-socket.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { FirstWorker, OpenSocket, PassedState, PortState, SocketSource } from '../../proxy/sockets/listening-sockets.ts'
import type { OutletSettings } from '../../proxy/sockets/listening-sockets.ts'
import type { MetricsOutlets } from '../../proxy/telemetry/metrics-outlets.ts'
import type { ProcessProxy } from '../../proxy/proxy-base.ts'
import { quotaHandover } from '../../proxy/quotas/quota-handover.ts'
import type { Siblings, UsageReport } from '../../proxy/sockets/siblings.ts'

/** The data that the supervisor's admin server can request from a worker. */
export type Question = 'metrics' | 'notReady' | 'plan' | 'certs'

type Asked = { question: Question; id: number; scope?: string | undefined }
/** The supervisor's response to a request for a socket. `isInherited` means that a predecessor still accepts on the socket. */
type Grant = { granted: string; isInherited?: boolean }
type OutletState = Pick<MetricsOutlets, 'unboundAddress' | 'freePort'>
/** A message that is sent with the handle of a connection, which the supervisor relays to the first worker. */
export type Passed = { passed: PassedState; client: AddressInfo }

/** Environment variable with the worker's number, starting at 1. */
export const workerVariable = 'ISTHMUS_WORKER'

/** Messages from a worker. `bound` comes with the socket's handle. */
export type FromWorker =
  | { claim: string }
  | { bound: string }
  | { failed: string }
  | { open: readonly OpenSocket[] }
  | { outlets: OutletSettings | null; scope?: string }
  | { usage: UsageReport }
  | Passed
  | { ready: true }
  | { answers: number; value: unknown }
/** Messages to a worker. `granted` comes with a handle; without one, the worker must bind the socket. */
export type ToWorker =
  | Grant
  | Asked
  | Passed
  | { refusesCallers: boolean }
  | { isRestarting: boolean }
  | { outletState: OutletState; scope: string | undefined }
  | { usage: UsageReport }
  | { beginDrainMs: number; id: number }
  | { end: 'drain' | 'handOver'; drainMs?: number | undefined }

export async function runWorker(
  start: (sockets: SocketSource, refusesCallers: () => boolean) => Promise<ProcessProxy>,
  drainMs: number,
  handOverMs: number,
): Promise<void> {
  const sockets = new SupervisedSockets()
  let proxy: ProcessProxy | undefined
  let refusesCallers = false
  // Ignore these signals: they reach the whole process group, and the supervisor decides what the workers do.
  for (const signal of ['SIGINT', 'SIGQUIT', 'SIGHUP', 'SIGUSR1', 'SIGUSR2'] as const) process.on(signal, () => undefined)
  let onHandOver!: () => void
  const handOver = new Promise<void>(resolve => (onHandOver = resolve))
  const leave = new Promise<() => Promise<void> | undefined>(resolve => {
    const drain = (limitMs = drainMs) => resolve(() => proxy?.drain(limitMs))
    process.on('SIGTERM', () => drain())
    // The supervisor has exited. Release the ports, so that a new supervisor can bind them.
    process.on('disconnect', () => resolve(() => proxy?.handOver(drainMs)))
    process.on('message', (message: ToWorker, handle: unknown) => {
      if ('granted' in message) sockets.granted(message, handle)
      else if ('usage' in message && message.usage.handoverOf !== undefined) quotaHandover.receive(message.usage)
      else if ('usage' in message) sockets.siblings.onReport?.(message.usage)
      else if ('passed' in message) sockets.firstWorker.onConnection?.(socketOfHandle(handle as Handle, message.client), message.passed)
      else if ('question' in message) void answer(proxy, message)
      else if ('beginDrainMs' in message)
        void Promise.resolve(proxy?.beginDrain?.(message.beginDrainMs)).then(value => send({ answers: message.id, value }))
      else if ('outletState' in message) sockets.outletStates.set(message.scope, message.outletState)
      else if ('refusesCallers' in message) refusesCallers = message.refusesCallers
      else if ('isRestarting' in message) {
        proxy?.setRestarting?.(message.isRestarting)
        quotaHandover.reportTo(message.isRestarting ? usage => send({ usage }) : undefined)
      } else if (message.end === 'drain') drain(message.drainMs)
      else onHandOver()
    })
  })
  proxy = await start(sockets, () => refusesCallers)
  proxy.serving().then(
    () => send({ ready: true }),
    // The proxy was closed before it became ready.
    () => undefined,
  )
  // A worker that is already draining still obeys the supervisor's `handOver` request, which shortens the longer drain of a hot restart.
  await Promise.race([leave.then(drain => drain()), handOver.then(() => proxy.handOver(handOverMs))])
  await proxy.close()
  // The IPC channel would keep the process alive.
  process.exit(0)
}

async function answer(proxy: ProcessProxy | undefined, { question, id, scope }: Asked): Promise<void> {
  const starting = question === 'notReady' ? ['starting'] : undefined
  send({ answers: id, value: proxy ? await proxy.status[question](scope) : starting })
}

type Granted = { handle: unknown; isInherited: boolean }

class SupervisedSockets implements SocketSource {
  readonly shared = true
  readonly succeeds = false
  readonly siblings: Siblings = { send: usage => send({ usage }) }
  readonly firstWorker = firstWorkerLink()
  readonly outletStates = new Map<string | undefined, OutletState>()
  readonly #outlets = new Map<string | undefined, OutletSettings>()
  readonly #waiting = new Map<string, ((granted: Granted) => void)[]>()

  async claim(name: string): Promise<unknown> {
    return (await this.#request(name)).handle
  }

  async stateOf(name: string, probe: () => Promise<PortState>): Promise<PortState> {
    const { handle, isInherited } = await this.#request(name)
    const copy = handle as { close(): void } | undefined
    if (!copy) return probe().finally(() => this.failed(name))
    copy.close()
    return isInherited ? 'inherited' : 'available'
  }

  #request(name: string): Promise<Granted> {
    return new Promise(resolve => {
      this.#waiting.set(name, [...(this.#waiting.get(name) ?? []), resolve])
      send({ claim: name })
    })
  }

  granted({ granted: name, isInherited = false }: Grant, handle: unknown): void {
    const [first, ...others] = this.#waiting.get(name) ?? []
    if (others.length > 0) this.#waiting.set(name, others)
    else this.#waiting.delete(name)
    first?.({ handle, isInherited })
  }

  bound(name: string, server: Server): void {
    send({ bound: name }, handleOf(server))
  }

  failed(name: string): void {
    send({ failed: name })
  }

  changed(open: readonly OpenSocket[]): void {
    send({ open })
  }

  outlets(outlets: OutletSettings | undefined, scope?: string): void {
    if (isSameJson(outlets, this.#outlets.get(scope))) return
    if (outlets) this.#outlets.set(scope, outlets)
    else this.#outlets.delete(scope)
    send({ outlets: outlets ?? null, ...(scope && { scope }) })
  }

  unboundOutlet(scope?: string): string | undefined {
    return this.outletStates.get(scope)?.unboundAddress
  }

  freeOutletPort(scope?: string): number | undefined {
    return this.outletStates.get(scope)?.freePort
  }

  settled(): void {
    // The supervisor closes unused sockets.
  }
}

function firstWorkerLink(): FirstWorker {
  return {
    isThisProcess: process.env[workerVariable] === '1',
    pass(socket, passed) {
      const { remoteAddress: address = '', remotePort: port = 0, remoteFamily: family = '' } = socket
      const handle = handleToPass(socket)
      if (handle) send({ passed, client: { address, port, family } }, handle, () => socket.destroy())
    },
  }
}

function send(message: FromWorker, handle?: unknown, onSent: () => void = () => {}): void {
  // If the supervisor is gone, drop the message: this worker is about to exit.
  if (process.connected) process.send!(message, handle as Server | undefined, {}, onSent)
  else onSent()
}
