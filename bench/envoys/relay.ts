/** Passes the xDS connection of one Envoy on to its agent, and notes when endpoints and their acknowledgement pass. The stream has no TLS, so both can be found in its bytes. */
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'

/** By `performance.now()`. */
export interface Passage {
  sentMs: number
  acknowledgedMs: number
}

export interface Relay {
  port: number
  /** The number of connections on which the agent has answered. */
  readonly answered: number
  /** Resolves when the agent has sent something with this text, and the Envoy has then answered about endpoints. */
  next(text: string): Promise<Passage>
}

export async function startRelay(agentPort: number): Promise<Relay> {
  let awaited: { text: string; sentMs?: number; resolve(passage: Passage): void } | undefined
  let answered = 0
  const fromAgent = (chunk: Buffer) => {
    if (awaited && chunk.includes(awaited.text)) awaited.sentMs ??= performance.now()
  }
  const fromEnvoy = (chunk: Buffer) => {
    if (awaited?.sentMs === undefined || !chunk.includes('ClusterLoadAssignment')) return
    awaited.resolve({ sentMs: awaited.sentMs, acknowledgedMs: performance.now() })
    awaited = undefined
  }
  const server = createServer({ noDelay: true }, envoy => {
    const agent = connect({ host: '127.0.0.1', port: agentPort, noDelay: true })
    agent.once('data', () => (answered += 1))
    pass(agent, envoy, fromAgent)
    pass(envoy, agent, fromEnvoy)
  })
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return {
    port: (server.address() as AddressInfo).port,
    get answered() {
      return answered
    },
    next: text => new Promise(resolve => (awaited = { text, resolve })),
  }
}

function pass(from: Socket, to: Socket, note: (chunk: Buffer) => void): void {
  from.on('data', note).pipe(to)
  from.on('error', () => {}).on('close', () => to.destroy())
}
