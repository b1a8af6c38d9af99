/** The calls that agents on other hosts make, and what the server knows of the caller from its certificate. */
export interface JoinedNode {
  /** The node's id, from the certificate. */
  readonly id: string
  /** The node's partition, also from the certificate. Absent for the default partition. */
  readonly partition?: string
  /** The name under which the node is registered; empty until its agent first reports its services and checks. */
  readonly name: string
  /** The remote address of the connection. */
  readonly address: string
  /** An id of the agent's process. Absent before the first call, and for agents that do not send one. */
  readonly process?: string | undefined
}

/**
 * The handler of one call of `nodeApi`. It has no time limit; `signal` is aborted when the agent cancels the call or its connection closes.
 */
export type NodeCall = (body: Buffer, from: JoinedNode, signal: AbortSignal) => Promise<Uint8Array>
