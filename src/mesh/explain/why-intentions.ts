/**
 * The last step of `why`: which intention applies to the caller, and why each of the others does not. The decision is made by the
 * authorizer, called in the same way as by the sidecar.
 */
import { namePortAdvice } from '../catalog/kubernetes.ts'
import { ruleOf, type Decision, type Principal, type RuleView } from '../authorization/authorize.ts'
import { CalledName, type Term } from '../authorization/called-name.ts'
import { keepsJwt } from '../authorization/stricter-jwt.ts'
import { isHttpLike } from '../config/protocol.ts'
import { limitOfPeer, quotaText } from '../config/quotas.ts'
import { compileServiceLimits, limitsOfCaller } from '../plan/call-limits.ts'
import { entryWithSource, type IntentionsEntry } from './entry-with-source.ts'
import type { TokenExplainer, TokenReader } from '../authorization/jwt.ts'
import type { PermissionMatch } from '../authorization/permission.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { names, type Intentions } from '../snapshot/snapshot.ts'
import type { Provenance, ServiceName, WhyRule, WhyStep } from './why-report.ts'
import { shown, isSameName, nameKey } from '../names/service-name.ts'
import { decisionCode } from './decision-facts.ts'
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'
import { isObject } from '../../lib/shape.ts'
import { partitionOf } from '../names/partition-name.ts'
import { afterNormalization } from '../routing/forwarded.ts'
import type { WhyScene } from './why-scene.ts'

/** The sidecar of the called service. */
export interface CalledSidecar {
  plan: SidecarPlan
  intentions: Intentions
  /** Reads the JWTs of a request. `assumingSigned` also accepts tokens whose verification keys only the sidecar has. */
  tokens(request: RouteFacts): TokenExplainer & { assumingSigned?: TokenReader }
}

export interface AuthorizedCall {
  caller: ServiceName
  /** The SPIFFE ID in the caller's certificate. */
  uri: string
  request: RouteFacts
}

type Source = Intentions['sources'][number]
/** The config entries that intentions come from. */
interface Entries extends Pick<WhyScene, 'groupOf'> {
  indexOf(kind: 'service-intentions' | 'sameness-group', name: string): number | undefined
  intentionsEntry(service: string): IntentionsEntry | undefined
}

export function explainIntentions(
  { plan, intentions, ...sidecar }: CalledSidecar,
  { caller, uri, request: sent }: AuthorizedCall,
  entries: Entries,
): WhyStep {
  const { service, protocol } = plan.self
  const request = isHttpLike(protocol) ? afterNormalization(plan.self.requestNormalization, sent) : sent
  if (typeof request === 'string') return { step: 'intentions', state: 'failed', code: 'malformed-path', text: request }
  const facts = isHttpLike(protocol) ? request : undefined
  const principal = plan.authorizer.identify(uri)
  const verified = sidecar.tokens(request)
  const tokens = { ...verified, ...verified.assumingSigned }
  const decision: Decision = principal ? plan.authorizer.authorize(principal, facts, tokens) : unknownCaller
  const view = principal && plan.authorizer.explain(principal, request, tokens)
  const rules = intentions.sources.map(source => ruleView(source, { caller, decision, view, facts, entries }))
  const decides = rules.find(rule => rule.decides)
  const from: Provenance[] = decides ? [{ entry: decides.entry, index: decides.index }] : []
  const source = decides && intentions.sources[rules.indexOf(decides)]
  const { group, revokedIn } = (source && entries.groupOf?.(source)) ?? {}
  const overridden = revokedIn ? `, but the revocation in service-intentions/${revokedIn} overrides it` : ''
  const ofGroup = group ? [`the intention names the sameness group ${group}${overridden}`] : []
  if (group) from.push({ entry: `sameness-group/${group}`, index: entries.indexOf('sameness-group', group) ?? 0 })
  const about = { caller, service, decides, view, plan, entry: entries.intentionsEntry(service) }
  const code = decisionCode(decision)
  const { text, next } = describeDecision(decision, about)
  const scope = facts === undefined ? `intentions apply to the connection, not to single requests (${protocol}): ` : ''
  if (principal && plan.authorizer.authorize(principal, facts, verified).allow !== decision.allow) {
    return {
      step: 'intentions',
      state: 'unknown',
      code: 'token-needed',
      text: `${text} if the signature of the token is valid, which only the sidecar can check`,
      intentions: rules,
      next: `send the request; if it is refused, search the log of the sidecar of ${service} for "keys of a jwt-provider"`,
    }
  }
  return {
    step: 'intentions',
    state: decision.allow ? (decision.audited ? 'warning' : 'ok') : 'failed',
    ...(code ? { code } : {}),
    text: [`${scope}${text}`, ...ofGroup, ...(principal && decision.allow ? termsOf(plan, principal, facts) : [])].join('; '),
    ...(from.length > 0 ? { from } : {}),
    intentions: rules,
    ...(next === '' ? {} : { next }),
  }
}

/** Returns a step if a partner's call is routed to another service, and the name that it called has an intention for it. */
export function explainCalledName(
  { plan: { self, l7, calledNames }, ...sidecar }: CalledSidecar,
  { source, destination: { service: name }, request }: { source: ServiceName; destination: ServiceName; request: RouteFacts },
  entries: Pick<WhyScene, 'indexOf' | 'calledName' | 'incapableProxy'>,
): WhyStep | undefined {
  const rule = isSameName(name, self.service) ? undefined : entries.calledName(name).ruleOf(source.peer, source.service)
  if (rule === undefined) return undefined
  const verified = sidecar.tokens(request)
  const decision = rule.authorize(l7 ? request : undefined, verified.assumingSigned ?? verified)
  const from = [{ entry: `service-intentions/${name}`, index: entries.indexOf('service-intentions', name) ?? 0 }]
  const incapable = (term: Term) => entries.incapableProxy?.({ name, target: self.service, peer: source.peer, term })
  const next = advised`to see the terms: ${isthmus`share ${name}`}`
  if (decision.allow) {
    const own = new CalledName(sidecar.intentions.sources).ruleOf(source.peer, source.service)?.source
    const isKept = !own || keepsJwt(rule.source!, own, calledNames.get(nameKey(name))?.editsRequests === true)
    const refusing = isKept ? undefined : incapable('jwt')
    if (refusing?.refusesCalls) {
      const text = `${ruleOf(rule.source!)} requires a token, which cannot be checked at ${self.service}, because ${refusing.text}`
      return { step: 'intentions', state: 'failed', code: 'token-needed', from, next, isNextForShare: true, text }
    }
    const quota = quotaText(rule.source!.limits)
    const limit = quota && !incapable('quota') ? `, limited to ${quota} per instance` : ''
    return { step: 'intentions', state: 'ok', from, text: `${ruleOf(rule.source!)} lets it go on to ${self.service}${limit}` }
  }
  const text = `${ruleOf(rule.source!)} ${decision.unproven ? 'requires a valid token' : 'does not allow it'}`
  const proxy = decision.unproven ? incapable('jwt') : rule.requests === 'some' ? incapable('paths') : undefined
  if (proxy && !proxy.refusesCalls)
    return {
      step: 'intentions',
      state: 'warning',
      from,
      next,
      text: `${text}, but is not enforced at ${self.service}, because ${proxy.text}`,
    }
  return {
    step: 'intentions',
    state: 'failed',
    code: decisionCode(decision)!,
    from,
    next,
    isNextForShare: true,
    text: `${text}, and also applies at ${self.service}`,
  }
}

function* termsOf(plan: SidecarPlan, caller: Principal, request: RouteFacts | undefined): Iterable<string> {
  const { expiresAt } = plan.authorizer.sourceOf(caller) ?? {}
  if (expiresAt) yield `it expires at ${expiresAt}`
  for (const limit of [...limitsOfCaller(plan, caller), compileServiceLimits(plan.self)(request)])
    if (limit) yield `limited to ${quotaText(limit.quota)} per instance by ${limit.name}`
  const { maxConnections, bytesPerSecond } = limitOfPeer(plan.self.peerLimits, caller.peer) ?? {}
  if (maxConnections || bytesPerSecond)
    yield `limited to ${quotaText({ maxConnections, bytesPerSecond })} per mesh gateway by PeerLimits of ${caller.peer} in mesh/mesh`
}

const unknownCaller: Decision = { allow: false, reason: 'identity', rule: '' }

interface RuleContext {
  caller: ServiceName
  decision: Decision
  view: RuleView | undefined
  facts: RouteFacts | undefined
  entries: Entries
}

function ruleView(source: Source, { caller, decision, view, facts, entries }: RuleContext): WhyRule {
  const rule = ruleOf(source)
  const decides = view !== undefined && view.rule === rule
  const common = {
    rule,
    entry: `service-intentions/${source.destination}`,
    index: entries.indexOf('service-intentions', source.destination) ?? 0,
    precedence: source.precedence,
    decides,
  }
  if (!decides) return { ...common, why: whyNotApplied(source, caller) }
  const list = source.permissions ?? []
  if (list.length === 0) return { ...common, why: view.unmet ?? `${source.action === 'allow' ? 'allows' : 'denies'} every call` }
  if (facts === undefined) return { ...common, why: 'has HTTP permissions, which deny all calls if the protocol is not HTTP' }
  const permissions = view.permissions.map(each => permissionView(each, source, decision))
  const none = decision.permission === undefined && !decision.unproven && !decision.malformed && !view.override
  return { ...common, why: view.unmet ?? (none ? 'no permission matches' : ''), permissions }
}

/** Explains why an intention source does not apply to the caller. */
function whyNotApplied(source: Source, caller: ServiceName): string {
  const peer = source.peer ?? ''
  if (peer !== (caller.partition ? names.partitionSource(caller.partition) : caller.peer)) {
    const prefix = names.partitionSource('')
    if (peer.startsWith(prefix)) return `applies to callers from the partition ${peer.slice(prefix.length)}`
    if (peer !== '') return `applies to callers from peer ${peer}`
    return caller.partition ? 'applies to callers in its own partition' : 'applies to callers in this cluster'
  }
  if (source.name !== '*' && source.name !== caller.service) return `applies to ${source.name}`
  return 'a more specific intention applies'
}

function permissionView({ permission, allow, matches, why, isOfHeader }: PermissionMatch, source: Source, decision: Decision) {
  const { http = {}, action } = source.permissions![permission]!
  const { pathExact, pathPrefix, pathRegex, methods = [] } = http
  const asked: Record<string, string> = { method: methods.join(','), path: pathExact || pathPrefix || pathRegex || '' }
  const condition = isOfHeader ? why : why in asked ? `${why} ${asked[why]}` : undefined
  return {
    permission,
    action: action || (allow ? 'allow' : 'deny'),
    matches,
    decides: decision.permission === permission,
    why: condition === undefined ? why : `${condition} does not match`,
  }
}

interface DecisionContext {
  caller: ServiceName
  service: string
  decides: WhyRule | undefined
  view: RuleView | undefined
  plan: SidecarPlan
  entry: IntentionsEntry | undefined
}

function allowByResource({ service: name, peer, partition }: ServiceName, service: string, namespace: string): string {
  const place = peer ? `, peer: ${peer}` : partition ? `, partition: ${partition}` : ''
  return `add { name: ${name}${place}, action: allow } to the sources of a ServiceIntentions for ${service} in the namespace ${namespace}`
}

/** Describes the decision, and the operator's next step. */
function describeDecision(
  decision: Decision,
  { caller, service, decides, view, plan, entry }: DecisionContext,
): { text: string; next: AdviceText } {
  const callerText = shown(caller)
  // The advice shows the whole entry, because a write replaces the previous one, and callers that have access now must keep it.
  const source = { Name: caller.service, ...(caller.peer === '' ? {} : { Peer: caller.peer }), Action: 'allow' }
  const called = shown({ service, peer: '', partition: partitionOf(plan.self.partition) })
  const { pod, defaultAction } = plan.self
  const byCommand = caller.partition
    ? advised`allow it: ${isthmus`intention create --replace ${callerText} ${called}`}`
    : `allow it in service-intentions/${service}: ${entryWithSource(entry, service, source)}`
  const isResource = pod && (!entry || (isObject(entry['Meta']) && entry['Meta']['external-source'] === 'kubernetes'))
  const allowIt = isResource ? allowByResource(caller, service, pod.namespace) : byCommand
  const origin =
    pod?.mode === 'observe'
      ? `the namespace ${pod.namespace} has the mode observe${decision.allow ? '' : ', which allows gateways nothing'}`
      : `default_intention_policy ${defaultAction}`
  if (decision.malformed)
    return {
      text: 'the path is malformed: the sidecar answers with 400',
      next: 'send a path without %00, fragments or encoded dot segments',
    }
  if (view?.override && !decision.allow) {
    const { reading } = view.override
    const what = reading ? `${reading.method} ${reading.path}, which it does not allow` : 'another request, and apps could disagree which'
    return {
      text: `${view.rule} allows the request as sent, but by a header or _method the app may read it as ${what}`,
      next: reading
        ? `leave out that override, or allow it too in ${decides?.entry}`
        : 'give the override one method, or one absolute path',
    }
  }
  const at = decision.permission === undefined ? '' : `, permission ${decision.permission}`
  if (decision.audited) {
    return {
      text: `${decision.rule}${at} would deny it, but is in audit mode`,
      next: `to enforce it, remove isthmus-audit from the Meta of ${decides?.entry}`,
    }
  }
  if (decision.unproven) {
    const lacking = view?.unmet ?? view?.permissions.find(each => each.isOfToken)?.why ?? ''
    return {
      text: `${decision.rule} requires a token: ${lacking}`,
      next: 'send a valid token of that provider, or change the JWT requirement in the entry',
    }
  }
  if (decision.reason === 'identity') {
    const text = `${service} does not accept the certificate of ${callerText}`
    if (caller.partition) return { text, next: `export ${service} to the partition ${caller.partition}` }
    const next =
      caller.peer === ''
        ? 'the certificate must be issued by the CA of this cluster'
        : `export ${service} to ${caller.peer}, and check that the peering is ACTIVE`
    return { text, next }
  }
  const outcome = decision.allow ? 'allows' : 'denies'
  if (decision.reason === 'intention') {
    const text = `${decision.rule}${at} ${outcome} it`
    if (decision.allow) return { text, next: '' }
    const isFurtherPort = plan.l7 && plan.self.protocol === 'tcp'
    if (isFurtherPort && plan.intentions.some(each => ruleOf(each) === decision.rule && each.permissions?.length))
      return { text: `${text}, because its HTTP permissions cannot be checked at a further port`, next: namePortAdvice }
    // A source without permissions would allow all requests, not only this one.
    return { text, next: decision.permission === undefined ? allowIt : `change permission ${decision.permission} of ${decides?.entry}` }
  }
  const fallback =
    decision.reason === 'peer-default'
      ? `callers from ${caller.partition ? 'another partition' : 'a peer'} are denied by default`
      : `the default ${outcome} it (${origin})`
  const text =
    decides === undefined
      ? `no intention matches calls from ${callerText} to ${service}; ${fallback}`
      : `no permission of ${decides.rule} matches; ${fallback}`
  if (decision.allow) return { text, next: '' }
  return { text, next: decides === undefined ? allowIt : `add a permission for it to ${decides.rule} in ${decides.entry}` }
}
