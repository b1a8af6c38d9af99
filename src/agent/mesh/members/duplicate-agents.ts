/**
 * Detects two agents that use the certificate of one node, because a data_dir was stolen or copied, for instance with a machine image. Each
 * would overwrite the other's services and checks in the catalog, so only the first to connect is accepted. If the two are connected to
 * different servers, `Liveness` detects the second.
 */
import type { ServerHttp2Session } from 'node:http2'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { afterRunningFor } from '../../../lib/time/process-pause.ts'
import type { JoinedNode } from './joined-node.ts'
import type { ConnectedNode } from './node-callers.ts'

interface Connected {
  session: ServerHttp2Session
  /** An id of the agent's process. Empty for agents that do not send one. */
  process: string
  address: string
}

/** Timeout of the ping that tests an existing connection. If an agent's network broke, its old connection does not respond. */
const answerTimeoutMs = 2000

export interface DuplicateAgentsOptions {
  clock: Clock
  logger: Logger
}

export class DuplicateAgents {
  readonly #options: DuplicateAgentsOptions
  /** The accepted agent of each node, by partition and node id. */
  readonly #agents = new Map<string, Connected>()

  /** Connections whose refusal has been logged. */
  readonly #reported = new WeakSet<ServerHttp2Session>()

  constructor(options: DuplicateAgentsOptions) {
    this.#options = options
  }

  /** Returns why the calls of this connection are refused, or undefined. The usual case, without a duplicate, is synchronous. */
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

/** Pings a connection. Resolves with false if the other end does not respond. */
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
