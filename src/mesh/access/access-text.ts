/** Describes the effective access of a caller for the operator. The texts name no service whose intentions the reader may not read. */
import { type Advice, advise } from '../../lib/text/advice.ts'
import type { Access, Caller } from '../authorization/effective-access.ts'
import { quotaText } from '../config/quotas.ts'
import { hasExpired } from '../sharing/share-state.ts'
import { accessText } from '../sharing/shares.ts'
import { termsLine } from '../sharing/terms-line.ts'
import type { NameAccess } from './partner-access.ts'

/** Returns true if the reader may read the intentions of the service. */
export type MayRead = (service: string) => boolean

export function callerText({ name, peer, partition }: Caller): string {
  return peer ? `${name}@${peer}` : partition ? `${partition}/default/${name}` : name
}

export function serviceText(service: string): string {
  return service === '*' ? 'any service' : service
}

export function revocationAdvice(caller: Caller, service: string, text = 'To end it'): Advice {
  if (caller.peer) return advise(text, ['isthmus', 'unshare', service, '--with', callerText(caller)])
  return advise(text, ['isthmus', 'intention', 'create', '--deny', '--replace', callerText(caller), service])
}

/** Describes the requests that one rule lets through. */
export function ruleText({ requests, source }: Access): string {
  if (source && hasExpired(source)) return accessText(source)
  if (requests !== 'some') return requests === 'all' ? 'all' : 'denied'
  const { audit, jwt, permissions } = source!
  if (!audit) return `${accessText(source!)}${jwt ? ' (with JWT)' : ''}`
  const text = accessText({ ...source!, permissions: permissions?.map(({ http }) => ({ action: 'allow', http })) })
  return jwt ? `${text}, and all without a JWT` : text
}

/** Describes the requests to a name that pass. A text for the partner leaves out the targets of routes. */
export function passingText({ own, routes, isOpen, exact }: NameAccess, mayRead: MayRead, isForPartner = false): string {
  if (!routes.every(({ target }) => target === '' || mayRead(target))) return 'depends on intentions that this token cannot read'
  if (!isOpen) return own.requests === 'none' ? ruleText(own) : 'none'
  if (exact) return ruleText(exact)
  const texts = routes
    .filter(each => each.isOpen)
    .map(({ target, restricting, atTarget, editsRequests }) => {
      const limits = restricting.map(each => `${ruleText(each)}${each === atTarget && editsRequests ? ' after rewriting' : ''}`)
      return `${limits.join(' within ') || 'all'} ${isForPartner ? 'on some routes' : `if routed to ${target}`}`
    })
  return [...new Set(texts)].join('; ')
}

/** Describes the requests, the quota and the expiry. */
export function effectiveTerms(access: NameAccess, mayRead: MayRead): string {
  return termsLine(passingText(access, mayRead), quotaText(access.limits), access.expiresAt)
}

/** True if the reader may read all intentions that decide about this access. */
export function isReadable({ name, routes }: NameAccess, mayRead: MayRead): boolean {
  return mayRead(name) && routes.every(({ target }) => target === '' || mayRead(target))
}
