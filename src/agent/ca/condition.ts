/** The state of the CA, as `check`, `top` and the metrics report it. Times are wall-clock ms. */
export interface CaCondition {
  provider: string
  isSupplied: boolean
  /** The validity of the anchor; undefined unless an issuer signs below it. */
  anchor: { notBeforeMs: number; notAfterMs: number } | undefined
  /** When the certificate that signs leaves, or one above it, expires; and when a third of its life remains. */
  signingEndMs: number
  lastThirdMs: number
  leafTtlMs: number
  /** Why the issuer cannot be renewed. Only the leading server knows it. */
  sourceProblem: string | undefined
  /** The peers, hosts and proxies that lack the staged root. */
  awaited: readonly string[]
}
