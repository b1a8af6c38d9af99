/** On Kubernetes, `unshare --peer` leaves a suspension: no resource shares those services with the peer until `share --resume`. */
import { shellWord } from '../../lib/text/shell-word.ts'
import { isSameName } from '../names/service-name.ts'

export interface Suspension {
  peer: string
  /** Absent for all services. */
  services?: string[] | undefined
  /** RFC 3339. */
  since: string
}

export function isSuspended(suspension: Suspension | undefined, service: string): suspension is Suspension {
  return suspension !== undefined && (suspension.services?.some(each => isSameName(each, service)) ?? true)
}

/** Adds the services to the present suspension. None means all. */
export function widened(present: Suspension | undefined, peer: string, services: readonly string[], since: string): Suspension {
  if (services.length === 0 || services.includes('*')) return { peer, since: present && !present.services ? present.since : since }
  const added = services.filter(each => !isSuspended(present, each))
  return present && added.length === 0 ? present : { peer, services: [...(present?.services ?? []), ...added], since }
}

export function suspensionText({ peer, services, since }: Suspension): string {
  return `since "unshare --peer" at ${since}, no Kubernetes resource shares ${services?.join(', ') ?? 'a service'} with ${peer}`
}

export function resumeAdvice({ peer }: Pick<Suspension, 'peer'>): string {
  return `to let them share again, an operator runs: isthmus share --resume ${shellWord(peer)}`
}
