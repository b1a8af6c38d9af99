/** Finds the calls that are still allowed after a revocation. Each finding comes with the command that revokes the access. */
import { shareCall } from './revoked-shares.ts'
import type { Revocations } from '../revocation/revocations.ts'
import { isDerived, type StoredSource } from '../sharing/share-state.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { type Advice, advise } from '../../lib/text/advice.ts'
import { auditMeta } from '../authorization/intention-sources.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import type { IntentionSource, ServiceIntentions } from '../config/intention-entry.ts'
import { grantsAccess } from '../sharing/shares.ts'
import { type MayRead, callerText, isReadable, passingText, revocationAdvice, serviceText } from './access-text.ts'
import { type NameAccess, PartnerAccess, isNamed } from './partner-access.ts'
import { type Caller, type Origin, originKey, sourcesFrom } from '../authorization/effective-access.ts'

export interface OpenAccess extends Advice {
  Text: string
}

export interface AccessRules {
  access: PartnerAccess
  /** The entries that the report's reader may read. */
  intentions: readonly ServiceIntentions[]
  mayRead: MayRead
  /** The Kubernetes namespace of each service in the mode `observe`, by lower-case service name. */
  observed?: ReadonlyMap<string, string>
  /** Whether an export lets that peer or partition reach the service, which may be `*`. */
  isExported(service: string, to: Origin): boolean
}

/** A source of the intentions of a service. */
export interface Rule {
  service: string
  source: IntentionSource
}

const maxAdvised = 10

export const isLocal = ({ peer, partition }: Origin) => !peer && !partition
const ruleKey = ({ service, source }: Rule) => `${nameKey(service)} ${originKey(source)} ${nameKey(source.name)}`
const overlaps = (one: string, other: string) => one === '*' || other === '*' || isSameName(one, other)

export function rulesOf(entries: readonly (ServiceIntentions | undefined)[]): Rule[] {
  return entries.flatMap(entry => entry?.sources.map(source => ({ service: entry.name, source })) ?? [])
}

/** The rules of `after` that are new or have other terms. Swap the arguments to get the rules that were removed or changed. */
export function changedRules(before: readonly Rule[], after: readonly Rule[]): Rule[] {
  const former = new Map(before.map(each => [ruleKey(each), each.source]))
  return after.filter(each => !isSameJson(former.get(ruleKey(each)), each.source))
}

/** The rules that were removed, and the new denials. A lift removes no rule, and a denial of a call that was revoked `already` is not new. */
export function revokedRules(before: readonly Rule[], after: readonly Rule[], already: Revocations): Rule[] {
  const present = new Set(after.map(ruleKey))
  const isNew = ({ service, source }: { service: string; source: StoredSource }) =>
    !source.copiedFrom && !(source.revocation && already.closing(shareCall(service, source)))
  const denials = changedRules(before, after).filter(each => !grantsAccess(each.source) && isNew(each))
  return [...before.filter(each => !present.has(ruleKey(each)) && !isDerived(each.source)), ...denials]
}

/** Lists everything that currently lets the caller reach the service. Both names may be `*`. */
export function accessOf(caller: Caller, service: string, rules: AccessRules): OpenAccess[] {
  const open = openCalls(caller, service, rules).filter(each => isReachable(caller, each.name, rules))
  return [...open.map(each => describe(each, rules)), ...(isLocal(caller) ? observing(service, rules) : [])]
}

/** Expands the wildcards into the callers and services that have intentions of their own. Exports are not considered. */
function openCalls(caller: Caller, service: string, rules: AccessRules): NameAccess[] {
  return (service === '*' ? [...servicesNaming(caller, rules)] : [service]).flatMap(name => openCallsAt(name, caller, service, rules))
}

/** Yields the services whose own intentions name the origin, and then `*`. */
function* servicesNaming(origin: Origin, rules: AccessRules): Generator<string> {
  for (const entry of rules.intentions) if (entry.name !== '*' && sourcesFrom(entry, origin).length > 0) yield entry.name
  yield '*'
}

/** Returns the part of `openCalls` that goes to one name. */
function openCallsAt(name: string, caller: Caller, service: string, { access, mayRead }: AccessRules): NameAccess[] {
  return (caller.name === '*' ? access.ofOrigin(caller, name) : [access.of(caller, name)])
    .filter(each => each.caller.name === caller.name || isNamed(each))
    .filter(each => each.name === service || (each.own.source?.destination ?? '*') !== '*')
    .filter(each => each.isOpen && (isReadable(each, mayRead) || (isLocal(caller) && each.own.reason === 'default')))
}

function describe(access: NameAccess, { mayRead }: AccessRules): OpenAccess {
  const { caller, name, routes } = access
  const { source, reason } = routes.find(each => each.isOpen)!.rules[0]!
  if (reason === 'audit' && !grantsAccess(source!)) return audited(caller, source!.destination)
  const isExact = source && isSameName(source.name, caller.name) && isSameName(source.destination, name)
  const by = source && !isExact ? `, by the intention ${callerText({ ...caller, name: source.name })} => ${source.destination}` : ''
  const why = source ? `(${passingText(access, mayRead)})${by}` : 'by the default policy'
  return { Text: `${callerText(caller)} may call ${serviceText(name)} ${why}.`, ...revocationAdvice(caller, name) }
}

function observing(service: string, { observed = new Map() }: AccessRules): OpenAccess[] {
  const namespaces = new Set([...observed].flatMap(([name, namespace]) => (overlaps(name, service) ? namespace : [])))
  return [...namespaces].map(namespace => ({
    Text: `the namespace ${namespace} is in the mode observe: its pods accept plaintext from any caller, whatever the intentions say.`,
    Advice: `To end it: kubectl label namespace ${namespace} isthmus.mesh/inject=enforce --overwrite`,
  }))
}

/** Lists the access that a peer still has: in detail for the `changed` services, and as one summary for all others. */
export function accessOfPeer(peer: string, changed: readonly string[], rules: AccessRules): OpenAccess[] {
  const anyCaller = { name: '*', peer }
  const changedKeys = new Set(changed.map(nameKey))
  const isChanged = (name: string) => (name === '*' ? changed.length > 0 : changedKeys.has(nameKey(name)))
  const isShared = (name: string) => rules.isExported(name, anyCaller) && openCallsAt(name, anyCaller, '*', rules).length > 0
  const unchanged = changedKeys.has('*') ? Iterator.from<string>([]) : servicesNaming(anyCaller, rules).filter(name => !isChanged(name))
  // One share beyond the limit shows that the list is incomplete. Counting the rest would evaluate every share of the peer.
  const others = [...unchanged.filter(isShared).take(maxAdvised + 1)]
  const detailed = [...new Set(changed)].flatMap(service => accessOf(anyCaller, service, rules))
  // Without services, the command also ends the access that the other lines name.
  const named = detailed.length > 0 && others.length <= maxAdvised ? others : []
  const ended = detailed.length > 0 && named.length === 0 ? 'all its shares' : 'it'
  const advice = advise(`To end ${ended}`, ['isthmus', 'unshare', ...named, '--peer', peer])
  const list = `${others.slice(0, maxAdvised).join(', ')}${others.length > maxAdvised ? ' and more' : ''}`
  return [...detailed, ...(others.length > 0 ? [{ Text: `${peer} keeps its shares of ${list}.`, ...advice }] : [])]
}

/** Lists the intentions that allow a peer or partition to call a service that is not exported to it. A new export would reactivate them. */
export function dormantAccess(origin: Origin, service: string, rules: AccessRules): OpenAccess[] {
  return openCalls({ ...origin, name: '*' }, service, rules)
    .filter(({ name, own }) => name !== '*' && isSameName(own.source?.destination ?? '', name) && !rules.isExported(name, origin))
    .map(({ caller, name }) => ({
      Text: `the intention for ${callerText(caller)} at ${name} stays, and applies again with the next export.`,
      ...revocationAdvice(caller, name),
    }))
}

function isReachable(origin: Origin, service: string, rules: AccessRules): boolean {
  return isLocal(origin) || rules.isExported(service, origin)
}

function audited(caller: Caller, service: string): OpenAccess {
  const read = ['isthmus', 'config', 'read', '--kind', 'service-intentions', '--name', service]
  return {
    Text: `${callerText(caller)} gets through, because the intentions of ${service} are in audit mode.`,
    ...advise(`To end it, remove ${auditMeta} from the Meta of this entry`, read),
  }
}
