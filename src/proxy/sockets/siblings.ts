/** The channel over which the workers of one proxy report their use of quotas to each other. */

export type Terms = [name: string, perSecond: number, burst: number]

export interface UsageReport {
  pid: number
  /** One entry for each quota: its limits, the amount spent since the last report, and the number in flight. */
  accounts: [terms: Terms, spent: number, active: number][]
  /** Set in a hot restart (quotas/quota-handover.ts): the id of the proxy, and the tokens that are left in its buckets. */
  handoverOf?: string
  tokens?: [terms: Terms, left: number][]
}

/** The channel to the other workers. */
export interface Siblings {
  send(report: UsageReport): void
  onReport?: (report: UsageReport) => void
}
