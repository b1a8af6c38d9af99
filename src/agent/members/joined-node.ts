/** The calls that agents on other hosts make, and what the server knows of the caller from its certificate. */
export interface JoinedNode {
  /** The node's id, from the certificate. */
  readonly id: string
  /** From the certificate, too. Absent means the default one. */
  readonly partition?: string
  /** The name under which the node is registered; empty until its first report. */
  readonly name: string
  /** Where the connection comes from. */
  readonly address: string
  /** Tells the processes of its agent apart; absent before the first call, and for agents that do not tell it. */
  readonly process?: string | undefined
}

/** One of the calls of `nodeApi`. It may take as long as it needs; `signal` is aborted when the agent gives up or its connection ends. */
export type NodeCall = (body: Buffer, from: JoinedNode, signal: AbortSignal) => Promise<Uint8Array>
