/** A drain makes services a last resort (balance/last-resort.ts): those of this cluster for all callers, or those of a peer for ours. */
import { isthmus, type AdviceText } from '../../lib/text/advice.ts'
import { listed } from '../../lib/text/listed.ts'
import { isSameName } from '../names/service-name.ts'

export interface Drain {
  /** Empty for this cluster. */
  peer: string
  /** Absent if all services are drained. */
  services?: string[] | undefined
  /** In RFC 3339. */
  since: string
}

export type DrainScope = Pick<Drain, 'peer' | 'services'>

/** Key in the Meta of an exported virtual proxy. Its value says why the service is a last resort: `drained` or `stopping`. */
export const lastResortMeta = 'isthmus-last-resort'

/** A stopping proxy repeats its report, so that the record of its stop ends with its process. */
export const stopReports = { everyMs: 1500, validMs: 5000 } as const

export function isDrained(drain: DrainScope | undefined, service: string): boolean {
  return drain !== undefined && (drain.services?.some(each => isSameName(each, service)) ?? true)
}

/** Names what a drain covers, as in "this cluster" or "api, db of the peer west". */
export function drainSubject({ peer, services }: DrainScope): string {
  const place = peer === '' ? 'this cluster' : `the peer ${peer}`
  return services ? `${listed(services)} of ${place}` : place
}

export function endDrainCommand({ peer, services = [] }: DrainScope): AdviceText {
  return isthmus`drain --end ${[...(peer === '' ? [] : ['--peer', peer]), ...services]}`
}
