/** Tells a new problem from a known one. Texts cannot do that, because they contain ages, rates and the latest error. */
import type { Problem } from './traffic-summary.ts'

/** The problems of one kind about the same services and peer have one identity, which stays the same for as long as they last. */
export function identityOf({
  kind,
  peer,
  service,
  source,
  destination,
}: Pick<Problem, 'kind' | 'peer' | 'service' | 'source' | 'destination'>): string {
  return JSON.stringify([kind, peer, service, source, destination])
}
