/** The state of the CA, as `check`, `top` and the metrics report it. Times are wall-clock ms. */
export interface CaCondition {
  provider: string
  isSupplied: boolean
  /** The validity of the trust anchor. Undefined unless an issuer below the anchor signs the leaves. */
  anchor: { notBeforeMs: number; notAfterMs: number } | undefined
  /**
   * Why the anchor is probably the whole company's: a further CA lies between it and the issuer, or it is a root. Undefined if the operator
   * has declared it to be dedicated to this cluster.
   */
  wideAnchor?: 'indirect' | 'root' | undefined
  /** When the signing certificate, or one above it, expires. `lastThirdMs` is when a third of its lifetime remains. */
  signingEndMs: number
  lastThirdMs: number
  leafTtlMs: number
  /** Why the issuer (the intermediate CA that signs leaves) cannot be renewed. Only the leader knows this. */
  sourceProblem: string | undefined
  /** The peers, hosts and proxies that lack the staged root. */
  awaited: readonly string[]
}
