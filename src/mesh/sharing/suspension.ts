/**
 * A suspension stops Kubernetes resources from sharing services with a peer (exporting them and allowing its callers). `unshare --peer`
 * creates it, and `share --resume` ends it.
 */
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'
import { isSameName } from '../names/service-name.ts'

export interface Suspension {
  peer: string
  /** The suspended services; absent if all are suspended. */
  services?: string[] | undefined
  /** When the suspension began, in RFC 3339. */
  since: string
}

export function isSuspended(suspension: Suspension | undefined, service: string): suspension is Suspension {
  return suspension !== undefined && (suspension.services?.some(each => isSameName(each, service)) ?? true)
}

/** Adds services to the current suspension. An empty list means all services. */
export function widened(present: Suspension | undefined, peer: string, services: readonly string[], since: string): Suspension {
  if (services.length === 0 || services.includes('*')) return { peer, since: present && !present.services ? present.since : since }
  const added = services.filter(each => !isSuspended(present, each))
  return present && added.length === 0 ? present : { peer, services: [...(present?.services ?? []), ...added], since }
}

export function suspensionText({ peer, services, since }: Suspension): string {
  return `since "unshare --peer" at ${since}, no Kubernetes resource shares ${services?.join(', ') ?? 'a service'} with ${peer}`
}

export function resumeAdvice({ peer }: Pick<Suspension, 'peer'>): AdviceText {
  return advised`to let them share again, an operator runs: ${isthmus`share --resume ${peer}`}`
}
