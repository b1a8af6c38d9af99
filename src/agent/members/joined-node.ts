/** The calls that agents on other hosts make, and what the server knows of the caller from its certificate. */
export interface JoinedNode {
  /** The node's id, from the certificate. */
  readonly id: string
  /** The node's partition, also from the certificate. Absent for the default partition. */
  readonly partition?: string
  /** The name under which the node is registered; empty until its first report. */
  readonly name: string
  /** The remote address of the connection. */
  readonly address: string
  /** An id of the agent's process. Absent before the first call, and for agents that do not send one. */
  readonly process?: string | undefined
}

/** One of the calls of `nodeApi`. It may take as long as it needs; `signal` is aborted when the agent gives up or its connection ends. */
export type NodeCall = (body: Buffer, from: JoinedNode, signal: AbortSignal) => Promise<Uint8Array>
