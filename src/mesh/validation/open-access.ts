/**
 * Finds the calls that are still allowed after a revocation, or allowed again after a restore. Each finding comes with the command that
 * revokes the access.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { listed } from '../../lib/text/listed.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { auditMeta } from '../authorization/intention-sources.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { expiryMsOf, type IntentionSource, type ServiceIntentions } from '../config/intention-entry.ts'
import { quotaText } from '../config/quotas.ts'
import { accessText, grantsAccess } from '../sharing/shares.ts'

export interface OpenAccess {
  Text: string
  Advice: string
}

export interface AccessRules {
  intentions: readonly ServiceIntentions[]
  /** Whether local callers that no intention matches are allowed. */
  allowsByDefault: boolean
  /** The Kubernetes namespace of each service in the mode `observe`, by lower-case service name. */
  observed?: ReadonlyMap<string, string>
  /** Whether an export lets that peer or partition reach the service, which may be `*`. */
  isExported(service: string, to: Origin): boolean
  nowMs: number
}

/** The peer or partition of a caller. Neither field is set for a caller in this partition. */
export type Origin = Pick<IntentionSource, 'peer' | 'partition'>
type Caller = Origin & { name: string }

/** A source of the intentions of a service. */
export interface Rule {
  service: string
  source: IntentionSource
}

export const originKey = ({ peer = '', partition = '' }: Origin) => `${peer}/${partition}`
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

/** The rules that were removed, and the new denials. */
export function revokedRules(before: readonly Rule[], after: readonly Rule[]): Rule[] {
  const present = new Set(after.map(ruleKey))
  return [...before.filter(each => !present.has(ruleKey(each))), ...changedRules(before, after).filter(each => !grantsAccess(each.source))]
}

/** Lists everything that currently lets the caller reach the service. Both names may be `*`. */
export function accessOf(caller: Caller, service: string, rules: AccessRules): OpenAccess[] {
  const entries = rules.intentions.filter(each => overlaps(each.name, service))
  const matching = rulesOf(entries).filter(({ source }) => originKey(source) === originKey(caller) && overlaps(source.name, caller.name))
  const covers = (rule: Rule, name: string, called: string) =>
    (rule.source.name === '*' || isSameName(rule.source.name, name)) && (rule.service === '*' || isSameName(rule.service, called))
  // An exact destination outranks an exact source.
  const precedence = (rule: Rule) => 2 * Number(rule.service !== '*') + Number(rule.source.name !== '*')
  const denials = matching.filter(each => !grantsAccess(each.source))
  const open = matching.flatMap(rule => {
    const [name, called] = [caller.name === '*' ? rule.source.name : caller.name, service === '*' ? rule.service : service]
    const isAudited = entries.some(each => each.name === rule.service && each.meta?.[auditMeta] === 'true')
    if (!isReachable(rule.source, called, rules) || denials.some(each => covers(each, name, called) && precedence(each) > precedence(rule)))
      return []
    if (isAudited && !grantsAccess(rule.source)) return audited({ ...caller, name }, rule.service)
    return isInForce(rule.source, rules) ? allowed({ ...caller, name }, called, ruleText(rule, name, called)) : []
  })
  const isDecided = matching.some(each => covers(each, caller.name, service))
  if (!isLocal(caller)) return open
  const byDefault = rules.allowsByDefault && !isDecided ? [allowed(caller, service, 'by the default policy')] : []
  return [...open, ...byDefault, ...observing(service, rules)]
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
  const isShared = ({ service, source }: Rule) => source.peer === peer && isInForce(source, rules) && rules.isExported(service, source)
  const shared = new Set(rulesOf(rules.intentions).flatMap(each => (isShared(each) ? each.service : [])))
  const others = [...shared].filter(each => !changed.some(name => overlaps(each, name)))
  const summary = { Text: `${peer} keeps its shares of ${listed(others)}.`, Advice: `To end it: isthmus unshare --peer ${shellWord(peer)}` }
  return [...[...new Set(changed)].flatMap(service => accessOf(anyCaller, service, rules)), ...(others.length > 0 ? [summary] : [])]
}

/** Lists the intentions that allow a peer or partition to call a service that is not exported to it. A new export would reactivate them. */
export function dormantAccess(origin: Origin, service: string, rules: AccessRules): OpenAccess[] {
  const dormant = rulesOf(rules.intentions).filter(
    each =>
      each.service !== '*' &&
      overlaps(each.service, service) &&
      originKey(each.source) === originKey(origin) &&
      isInForce(each.source, rules),
  )
  return dormant
    .filter(each => !rules.isExported(each.service, origin))
    .map(({ service: called, source }) => ({
      Text: `the intention for ${callerText(source)} at ${called} stays, and applies again with the next export.`,
      Advice: ending(source, called),
    }))
}

/** The access that `after` gives and `before` did not. */
export function returnedAccess(before: AccessRules, after: AccessRules): OpenAccess[] {
  const inForce = (rules: AccessRules) => rulesOf(rules.intentions).filter(each => isReachable(each.source, each.service, rules))
  const [old, next] = [inForce(before), inForce(after)]
  const granted = changedRules(old, next).filter(each => isInForce(each.source, after))
  const liftedDenials = changedRules(next, old).filter(each => !grantsAccess(each.source))
  const former = new Map(old.map(each => [ruleKey(each), each.source]))
  const regranted = new Set(granted.map(ruleKey))
  return [
    ...granted.map(rule => {
      const later = former.get(ruleKey(rule))
      const replaced =
        later && isInForce(later, before) && termsText(later) !== termsText(rule.source) ? ` instead of (${termsText(later)})` : ''
      const { Text, Advice } = allowed(rule.source, rule.service, `(${termsText(rule.source)})${replaced}, as in the backup`)
      // The terms of the backup may also be narrower than the later ones.
      return { Text, Advice: replaced ? `If the later terms are right, set them again. ${Advice}` : Advice }
    }),
    ...liftedDenials.filter(each => !regranted.has(ruleKey(each))).flatMap(({ service, source }) => accessOf(source, service, after)),
  ]
}

/** The shares with peers that `before` had in force and `after` has not. */
export function lostShares(before: AccessRules, after: AccessRules): OpenAccess[] {
  const sharesOf = (rules: AccessRules) =>
    rulesOf(rules.intentions).filter(({ service, source }) => source.peer && isInForce(source, rules) && rules.isExported(service, source))
  const kept = new Set(sharesOf(after).map(ruleKey))
  return sharesOf(before)
    .filter(each => !kept.has(ruleKey(each)))
    .map(({ service, source }) => ({
      Text: `${callerText(source)} has lost its share of ${service} (${termsText(source)}).`,
      Advice: 'If it needs that share, repeat the share command with these terms.',
    }))
}

function termsText(source: IntentionSource): string {
  return [accessText(source), quotaText(source.limits), source.expiresAt && `until ${source.expiresAt}`].filter(Boolean).join('; ')
}

function isReachable(origin: Origin, service: string, rules: AccessRules): boolean {
  return isLocal(origin) || rules.isExported(service, origin)
}

function isInForce(source: IntentionSource, { nowMs }: AccessRules): boolean {
  return grantsAccess(source) && expiryMsOf(source) > nowMs
}

function ruleText({ service, source }: Rule, name: string, called: string): string {
  const isExact = isSameName(source.name, name) && isSameName(service, called)
  return `(${accessText(source)})${isExact ? '' : `, by the intention ${callerText(source)} => ${service}`}`
}

function allowed(caller: Caller, service: string, why: string): OpenAccess {
  return { Text: `${callerText(caller)} may call ${service === '*' ? 'any service' : service} ${why}.`, Advice: ending(caller, service) }
}

function audited(caller: Caller, service: string): OpenAccess {
  return {
    Text: `${callerText(caller)} gets through, because the intentions of ${service} are in audit mode.`,
    Advice: `To end it, remove ${auditMeta} from the Meta of this entry: isthmus config read --kind service-intentions --name ${shellWord(service)}`,
  }
}

function ending(caller: Caller, service: string): string {
  const [from, to] = [shellWord(callerText(caller)), shellWord(service)]
  return `To end it: isthmus ${caller.peer ? `unshare ${to} --with ${from}` : `intention create --deny --replace ${from} ${to}`}`
}

function callerText({ name, peer, partition }: Caller): string {
  return peer ? `${name}@${peer}` : partition ? `${partition}/default/${name}` : name
}
