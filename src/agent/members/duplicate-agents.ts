/**
 * Finds two agents that use the certificate of one node: the data_dir of one was copied, with a machine image for instance, or stolen. Each would
 * replace what the other reports. The one that came first stays. Of two that are connected to different servers, `Liveness` finds the second.
 */
import type { ServerHttp2Session } from 'node:http2'
import type { Clock } from '../../lib/clock.ts'
import { MeshError } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { afterRunningFor } from '../../lib/time/process-pause.ts'
import type { JoinedNode } from './joined-node.ts'
import type { ConnectedNode } from './node-callers.ts'

interface Connected {
  session: ServerHttp2Session
  /** Differs between processes. Empty for agents that do not tell it. */
  process: string
  address: string
}

/** The former connection of an agent whose network broke does not answer. */
const answerTimeoutMs = 2000

export interface DuplicateAgentsOptions {
  clock: Clock
  logger: Logger
}

export class DuplicateAgents {
  readonly #options: DuplicateAgentsOptions
  /** The agent that counts, by partition and id of its node. */
  readonly #agents = new Map<string, Connected>()

  /** Connections whose refusal is in the log. */
  readonly #reported = new WeakSet<ServerHttp2Session>()

  constructor(options: DuplicateAgentsOptions) {
    this.#options = options
  }

  /** Why the calls of this connection are refused; undefined, mostly at once, if they are not. */
  problemOf(session: ServerHttp2Session, node: ConnectedNode): undefined | Promise<MeshError | undefined> {
    const { address, process = '' } = node
    const id = keyOf(node)
    const elsewhere = node.handlers.otherAgentOf?.(node)
    if (elsewhere !== undefined) return Promise.resolve(this.#refuse(session, node, elsewhere))
    const other = this.#agents.get(id)
    if (other === undefined || other.session === session || other.session.destroyed || other.process === process) {
      this.#agents.set(id, { session, process, address })
      return undefined
    }
    return answers(other.session, this.#options.clock).then(isAlive => {
      if (isAlive) return this.#refuse(session, node, other.address)
      other.session.destroy()
      this.#agents.set(id, { session, process, address })
      return undefined
    })
  }

  closed(session: ServerHttp2Session, node: ConnectedNode): void {
    const id = keyOf(node)
    if (this.#agents.get(id)?.session === session) this.#agents.delete(id)
  }

  #refuse(session: ServerHttp2Session, { id, name, address }: JoinedNode, other: string): MeshError {
    if (!this.#reported.has(session)) {
      this.#reported.add(session)
      this.#options.logger.warn({ node: name, id, address, other }, 'refused an agent: another one uses the certificate of the same node')
    }
    return new MeshError(
      'conflict',
      `another agent at ${other} uses the certificate of this node: the data_dir of one is a copy; remove the directory "client" in the copy, and let that agent join with a join token`,
    )
  }
}

function keyOf({ partition, id }: ConnectedNode): string {
  return `${partition}/${id}`
}

/** False if the other end of a connection does not answer. */
export function answers(session: ServerHttp2Session, clock: Clock): Promise<boolean> {
  return new Promise(resolve => {
    const done = (answered: boolean) => {
      timer.cancel()
      session.off('close', gone)
      resolve(answered)
    }
    const gone = () => done(false)
    const timer = afterRunningFor(clock, answerTimeoutMs, gone)
    session.once('close', gone)
    if (session.destroyed || !session.ping(error => done(error === null))) done(!session.destroyed)
  })
}
