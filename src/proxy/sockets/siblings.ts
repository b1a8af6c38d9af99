/** The channel over which the workers of one proxy report their use of quotas to each other. Old and new workers exchange these reports during a hot restart. */

export type Terms = [name: string, perSecond: number, burst: number]

export interface UsageReport {
  pid: number
  /** One entry for each quota: its limits, the amount spent since the last report, and the number in flight. */
  accounts: [terms: Terms, spent: number, active: number][]
}

/** The channel to the other workers. */
export interface Siblings {
  send(report: UsageReport): void
  onReport?: (report: UsageReport) => void
}
