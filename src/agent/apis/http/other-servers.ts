/** The interface through which the HTTP API reaches the other servers of the cluster. */
import type { IncomingMessage } from 'node:http'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { text, type Reply } from './reply.ts'

/** A request that needs the leader's in-memory state. It is forwarded to the leader once, after this server has authorized it. */
export interface PassedOn {
  request: IncomingMessage
  /** The request body, which has already been read from `request`. */
  body: Buffer
  /** The node whose agent the client asked. */
  askedNode: string
  /** The client's address or node, for logs and reports. */
  from: string
  /** Aborted when the client is gone. */
  signal: AbortSignal
}

/** A schema that parses a server's response. */
export interface Readable<T> {
  parse(value: unknown): T
}

export interface OtherServers {
  /**
   * Forwards a request and returns the leader's response; undefined if this server is the leader. Throws `noLeader` if the cluster has no
   * leader for several seconds.
   */
  answerOfLeader(passed: PassedOn): Promise<Reply | undefined>
  /**
   * Explains why this server has not reached the leader for several seconds, and what to do. Undefined if the leader is reachable or there
   * is none. Call it at least once a second.
   */
  leaderProblem(): string | undefined
  /** Calls a `serverApi` path on every other server, and returns the responses by server ID. Servers that take over a second are omitted. */
  ask<T>(path: string, answer: Readable<T>, body?: object): Promise<Map<string, T>>
}

/** The error for a cluster without a leader. It begins with Consul's text, which clients match. */
export function noLeader(cause?: unknown): MeshError {
  return new MeshError('invalid', `No cluster leader${cause === undefined ? '' : `: ${messageOf(cause)}`}`, { cause, reason: 'no-leader' })
}

/**
 * Headers that tell the leader which agent received a forwarded request, and from which client. They are trusted only from another server.
 */
export const askedNodeHeader = 'X-Isthmus-Asked-Node'
export const fromHeader = 'X-Isthmus-From'

/** Marks the response of a server that is no longer the leader. That server has done nothing, so the request can be retried. */
export const notLeadingHeader = 'X-Isthmus-Not-Leading'
export const notLeading = (): Reply => text(noLeader().message, 500, { [notLeadingHeader]: 'true' })
