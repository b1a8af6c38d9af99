/** The part of `why` about a client's request to an ingress or API gateway: its listener, certificate, host and rule, and the services that the rule leads to. */
import { advised, isthmus } from '../../lib/text/advice.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import type { JwtRequirement } from '../config/intention-entry.ts'
import { routeMatchOf } from '../edge/edge-routes.ts'
import { tokenRefusal } from '../edge/edge-tokens.ts'
import type { EdgeCertificate, EdgeListener, EdgeMatch } from '../snapshot/edge-listener.ts'
import { anyRequest } from '../edge/sources.ts'
import { isHttpLike } from '../config/protocol.ts'
import { noRoute, RouteTable } from '../routing/route-table.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import {
  defaultPorts,
  EdgeAdmission,
  originText,
  schemeOf,
  speaks,
  type Admission,
  type AdmittedTarget,
  type Origin,
} from './edge-admission.ts'
import { listenerText, matchText, tokensText } from './edge-text.ts'
import type { EdgeFacts } from './why-edge.ts'
import type { WhyStep } from './why-report.ts'
import type { From } from './why-route.ts'

export interface EdgeRequest {
  gateway: string
  origin: Origin
  request: RouteFacts
  from: From
  /** Returns the protocol of a service, or undefined if its chain is invalid. */
  protocolOf: (service: string) => string | undefined
  /** Returns the steps of the gateway's call to a service. */
  follow: (service: string, request: RouteFacts) => WhyStep[]
}

const maxShown = 10

export function explainRequest(edge: EdgeFacts, asked: EdgeRequest): { steps: WhyStep[]; services: string[] } {
  const { listener, step } = chooseListener(edge, asked)
  if (listener === undefined) return { steps: [step], services: [] }
  const admission = new EdgeAdmission(listener).admit(asked.origin, asked.request, asked.protocolOf, edge.passTokens)
  const steps = [step, ...(listener.tls ? [certificateStep(listener, edge, asked)] : []), ruleStep(admission, listener, edge, asked)]
  const targets = admission.result === 'routed' ? admission.targets : []
  if (admission.result === 'routed' && admission.needed.length > 0) steps.push(tokenStep(admission.needed, edge.tokens(admission.request)))
  const services = targets.map(each => each.service)
  for (const [i, target] of targets.entries()) {
    const lane = services.indexOf(target.service) === i ? target.service : `${target.service} #${i}`
    const own = targetSteps(target, listener, asked)
    steps.push(...(targets.length === 1 ? own : inLane(own, lane)))
  }
  return { steps, services: [...new Set(services)] }
}

/**
 * Chooses the listener for a URL. Behind NAT or a load balancer, a URL without a port may reach any port, so the only listener for its
 * scheme is assumed if none has the default port.
 */
function chooseListener({ entry, listeners }: EdgeFacts, { origin, from }: EdgeRequest): { listener?: EdgeListener; step: WhyStep } {
  const { scheme } = origin
  const port = origin.port ?? defaultPorts[scheme]
  const alike = origin.port === undefined ? listeners.filter(each => schemeOf(each) === scheme) : []
  const listener = listeners.find(each => each.port === port) ?? (alike.length === 1 ? alike[0] : undefined)
  const about = { step: 'listener', from: from(entry) } as const
  if (listener !== undefined && speaks(listener, scheme)) {
    const assumed = listener.port === port ? '' : `; the URL names no port, and this is the only listener for ${scheme}`
    return { listener, step: { ...about, state: 'ok', text: `${listenerText(listener)} accepts the connection${assumed}` } }
  }
  const text =
    listener === undefined
      ? `the gateway has no listener ${port === undefined ? 'without a port in the URL' : `on port ${port}`}`
      : `${listenerText(listener)} does not speak ${scheme}`
  const next = listeners.length === 0 ? `write ${entry} with a listener` : `use the scheme and port of a listener, or add one to ${entry}`
  const details = listeners.slice(0, maxShown).map(each => `it has ${listenerText(each)}`)
  return { step: { ...about, state: 'failed', code: 'no-listener', text, details, next } }
}

/** Chooses the certificate as proxy/edge/edge-tls.ts does: an exact name, then a wildcard, otherwise the first. */
function certificateStep({ port, tls }: EdgeListener, edge: EdgeFacts, { origin: { host }, from }: EdgeRequest): WhyStep {
  const { certificates } = tls!
  const missing = edge.missingCertificates(port)
  const write = `write an inline-certificate or a file-system-certificate with the name ${missing.map(each => JSON.stringify(each)).join(', ')}`
  const absent = `there is no certificate ${missing.join(', ')}`
  if (certificates.length === 0)
    return { step: 'handshake', state: 'failed', code: 'certificate-missing', text: `${absent}, so no handshake succeeds`, next: write }
  const rank = (each: EdgeCertificate) => ['exact', 'wildcard', 'unknown', 'none'].indexOf(edge.inspect(each, host).fit)
  const chosen = certificates.toSorted((a, b) => rank(a) - rank(b))[0]!
  const { fit, facts } = edge.inspect(chosen, host)
  const kind = chosen.source === 'files' ? 'file-system-certificate' : 'inline-certificate'
  const name = chosen.source === 'mesh' ? "the certificate of the cluster's CA" : `the certificate ${chosen.name}`
  const about = {
    step: 'handshake' as const,
    ...(chosen.source !== 'mesh' && { from: from(`${kind}/${chosen.name}`) }),
    ...(facts && { certificates: [facts] }),
    ...(missing.length > 0 && { details: [absent] }),
  }
  if (fit === 'none') {
    const text = `the client gets ${name}, which is not for ${host}: a browser refuses it`
    const next = missing.length > 0 ? write : `name a certificate for ${host} in ${edge.entry}`
    return { ...about, state: 'warning', code: missing.length > 0 ? 'certificate-missing' : 'certificate-mismatch', text, next }
  }
  if (facts?.expired) {
    const text = `the client gets ${name}, which has expired: a browser refuses it`
    return { ...about, state: 'warning', code: 'certificate-expired', text, next: 'write the entry with a new certificate' }
  }
  if (fit !== 'unknown') return { ...about, state: 'ok', text: `the client gets ${name}, which is for ${host}` }
  const text = `${name} is in files on the gateway's host; whether they can be read, and are for ${host}, is not known here`
  return missing.length > 0
    ? { ...about, state: 'warning', code: 'certificate-missing', text, next: write }
    : { ...about, state: 'ok', text }
}

function ruleStep(admission: Admission, listener: EdgeListener, { entry }: EdgeFacts, asked: EdgeRequest): WhyStep {
  const { gateway, origin, request: sent, from } = asked
  const failed = { step: 'rule', state: 'failed' } as const
  const status = advised`${isthmus`config read`} shows in the Status of a route why it is not bound`
  const addTo = entry.startsWith('api-gateway/') ? advised`a route of ${entry}; ${status}` : entry
  switch (admission.result) {
    case 'redirect': {
      const url = originText({ ...origin, scheme: 'https', port: listener.redirectPort }) + sent.path
      const next = `ask about that request: isthmus why ${[gateway, sent.method, url].map(shellWord).join(' ')}`
      return { ...failed, code: 'redirected', text: `the listener answers with a 308 to ${url}`, from: from(entry), next }
    }
    case 'bad-path':
      return { ...failed, code: 'malformed-path', text: 'apps read this path in different ways: the answer is 400' }
    case 'no-host': {
      if (listener.protocol === 'tcp')
        return {
          ...failed,
          code: 'no-route',
          text: 'the listener leads to no service: the connection is closed',
          next: advised`name one in ${addTo}`,
        }
      // The report must not contain header values, so a Host header's value is not shown.
      const host = sent.headers.some((name, i) => i % 2 === 0 && name === 'host') ? 'the Host header' : admission.authority
      const details = listener.hosts.slice(0, maxShown).map(({ name }) => `it has the host ${name}`)
      const text = `no host of the listener matches ${host}: the answer is 404`
      return { ...failed, code: 'no-route', text, details, next: advised`add the host to ${addTo}` }
    }
    case 'no-rule': {
      const { host, request } = admission
      const details = host.rules.slice(0, maxShown).map(each => `${each.entry} (${matchText(each.match)}): ${misfit(each.match, request)}`)
      const text = `no rule of the host ${host.name} matches, and those of other hosts are not tried: the answer is 404`
      return { ...failed, code: 'no-route', text, details, next: advised`add a rule for it to ${addTo}` }
    }
    case 'routed': {
      const { host, rule, request, targets } = admission
      const where =
        listener.protocol === 'tcp' ? `${rule.entry} applies` : `host ${host.name}: ${rule.entry} matches (${matchText(rule.match)})`
      const about = { from: from(rule.entry), ...(request.path !== sent.path && { details: [`the path is read as ${request.path}`] }) }
      if (targets.length > 0) return { step: 'rule', state: 'ok', text: where, ...about }
      return {
        ...failed,
        code: 'no-route',
        text: `${where}, but has no service: the answer is 404`,
        ...about,
        next: 'add Services to the rule',
      }
    }
  }
}

function tokenStep(needed: readonly JwtRequirement[], tokens: ReturnType<EdgeFacts['tokens']>): WhyStep {
  const asks = `the gateway asks for ${tokensText(needed)}`
  if (tokenRefusal(needed, tokens) === undefined) return { step: 'token', state: 'ok', text: `${asks}, which the request has` }
  const status = tokenRefusal(needed, tokens.assumingSigned)
  if (status === undefined) {
    const text = `${asks}, which the request has if the signature is valid; only the gateway can check that`
    const next = 'send the request; if it is refused, search the log of the gateway for "keys of a jwt-provider"'
    return { step: 'token', state: 'unknown', code: 'token-needed', text, next }
  }
  const providers = new Set(needed.flatMap(each => each.providers.map(({ name }) => name)))
  const details = [...providers].flatMap(name => (tokens.assumingSigned.claims(name) ? [] : [`${name}: ${tokens.problem(name)}`]))
  const text = `${asks}: the answer is ${status}${status === 403 ? ', because a claim differs' : ''}`
  return {
    step: 'token',
    state: 'failed',
    code: 'token-needed',
    text,
    details,
    next: 'ask again with the token in a header of the request',
  }
}

function misfit({ path, method, headers, query }: EdgeMatch, request: RouteFacts): string {
  const parts: [string, Partial<EdgeMatch>][] = [
    ['the path', { path }],
    ['the method', { method }],
    ...headers.map((each): [string, Partial<EdgeMatch>] => [`the header ${each.name}`, { headers: [each] }]),
    ...query.map((each): [string, Partial<EdgeMatch>] => [`the query parameter ${each.name}`, { query: [each] }]),
  ]
  const fails = parts.filter(([, part]) => new RouteTable([routeMatchOf({ ...anyRequest, ...part })], []).match(request) === noRoute)
  return `${fails.map(([name]) => name).join(' and ')} ${fails.length === 1 ? 'does' : 'do'} not match`
}

function targetSteps({ service, percent, request, refusal }: AdmittedTarget, listener: EdgeListener, asked: EdgeRequest): WhyStep[] {
  const isTcp = listener.protocol === 'tcp'
  const goes = percent === 100 ? `the ${isTcp ? 'connection' : 'request'} goes` : `${Number(percent.toFixed(2))}% of requests go`
  if (refusal === 'unsupported-upgrade') {
    const text = `${goes} to ${service}, which speaks HTTP/2 and accepts no WebSockets: the answer is 501`
    return [
      { step: 'upstream', state: 'failed', code: 'protocol-mismatch', text, next: `set Protocol = "http" in service-defaults/${service}` },
    ]
  }
  if (refusal === 'bad-path') {
    const text = `${goes} to ${service}, but the rewritten path has a dot segment: the answer is 400`
    return [{ step: 'upstream', state: 'failed', code: 'malformed-path', text }]
  }
  const protocol = asked.protocolOf(service)
  if (protocol !== undefined && isHttpLike(protocol) === isTcp) {
    const text = `${goes} to ${service}, whose protocol ${protocol} does not fit the listener: ${isTcp ? 'it is closed' : 'the answer is 503'}`
    const next = `check the name, and set Protocol = "${listener.protocol}" in service-defaults/${service}`
    return [{ step: 'upstream', state: 'failed', code: 'protocol-mismatch', text, next }]
  }
  const as = request.path === asked.request.path ? '' : ` as ${request.path}, which its routes and intentions see`
  return [{ step: 'upstream', state: 'ok', text: `${goes} to ${service}${as}` }, ...asked.follow(service, request)]
}

/**
 * Labels the steps of one of several services with their target. If the service's splitter has several targets, the common steps are
 * repeated for each.
 */
function inLane(steps: readonly WhyStep[], lane: string): WhyStep[] {
  const targets = [...new Set(steps.flatMap(({ target }) => target ?? []))]
  if (targets.length === 0) return steps.map(step => ({ ...step, target: lane }))
  return targets.flatMap(target =>
    steps.filter(step => (step.target ?? target) === target).map(step => ({ ...step, target: `${lane} > ${target}` })),
  )
}
