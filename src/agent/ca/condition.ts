/** What `check`, `top` and the metrics report of the CA. Times are wall-clock ms. */
export interface CaCondition {
  provider: string
  isSupplied: boolean
  /** Only if an issuer signs below it. */
  anchor: { notBeforeMs: number; notAfterMs: number } | undefined
  /** When the certificate that signs leaves, or one above it, expires; and when a third of its life remains. */
  signingEndMs: number
  lastThirdMs: number
  leafTtlMs: number
  /** Why the issuer cannot be renewed. Only the leading server knows it. */
  sourceProblem: string | undefined
  /** Who the staged root waits for. */
  awaited: readonly string[]
}
