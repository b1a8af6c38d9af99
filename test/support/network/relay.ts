/** A relay to a local port that tests can delay or silence. */
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net'
import type { Test } from 'tap'

export interface Relay {
  server: Server
  port: number
  /** Stops forwarding. Existing and new connections stay open without data. */
  silence(): void
  /** Forwards new connections again. Those opened during the silence stay silent. */
  resume(): void
  /** From now on, existing connections forward what the client says, but no answer. */
  loseAnswers(): void
  /** Holds back all data, as TCP does during an outage, until the returned function is called. */
  blackOut(): () => void
  /** Changes the delay. Data that is under way keeps its order. */
  setDelay(ms: number): void
  /** Bytes that servers have sent, for each connection in the order of their opening. */
  answered: number[]
  /** Ends the existing connections. */
  cut(): void
}

/** Delays data by `delayMs`. */
export async function startRelay(t: Pick<Test, 'teardown'>, to: number, delayMs = 0): Promise<Relay> {
  const sockets = new Set<Socket>()
  let silent = false
  let silences = 0
  let losses = 0
  let held: (() => void)[] | undefined
  const answered: number[] = []
  const delayed: (() => void)[] = []
  const later = (pass: () => void) => {
    if (held) held.push(pass)
    else if (delayMs === 0 && delayed.length === 0) pass()
    else {
      delayed.push(pass)
      setTimeout(() => delayed.shift()!(), delayMs)
    }
  }
  const server = createServer({ allowHalfOpen: true, noDelay: true }, near => {
    sockets.add(near)
    near.on('error', () => {})
    if (silent) return void near.pause()
    const before = silences
    const isDead = () => silences > before
    const lossesBefore = losses
    const far = connect({ port: to, host: '127.0.0.1', allowHalfOpen: true, noDelay: true })
    sockets.add(far)
    const index = answered.push(0) - 1
    far.on('data', ({ length }: Buffer) => (answered[index]! += length))
    far.on('error', () => near.destroy())
    for (const [from, onto] of [
      [near, far],
      [far, near],
    ] as const) {
      const isLost = () => isDead() || (from !== near && losses > lossesBefore)
      from.on('data', (chunk: Buffer) => isLost() || later(() => onto.write(chunk)))
      from.on('end', () => isDead() || later(() => onto.end()))
      from.on('close', () => isDead() || later(() => onto.destroy()))
    }
  })
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  const cut = () => {
    for (const socket of sockets) socket.destroy()
  }
  t.teardown(() => {
    server.close()
    cut()
  })
  const silence = () => {
    silent = true
    silences += 1
  }
  return {
    server,
    port: (server.address() as AddressInfo).port,
    silence,
    resume: () => (silent = false),
    loseAnswers: () => (losses += 1),
    setDelay: ms => void (delayMs = ms),
    cut,
    answered,
    blackOut: () => {
      const passes: (() => void)[] = (held = [])
      return () => {
        held = undefined
        for (const pass of passes) later(pass)
      }
    },
  }
}
