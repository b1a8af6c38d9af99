/**
 * `isthmus why --live`: sends the request through the upstream listener of the sidecar, as the application would. Also makes a TLS handshake with each
 * endpoint, without a client certificate, to check the server's certificate. Sends nothing else.
 */
import { request as requestHttp, type ClientRequest } from 'node:http'
import { connect as connectHttp2 } from 'node:http2'
import { connect as connectTcp } from 'node:net'
import { connect as connectTls } from 'node:tls'
import { isHttp2, isHttpLike } from '../../../mesh/protocol.ts'
import type { Verdict, WhyProbe, WhyReport } from '../../../mesh/explain/why-report.ts'
import type { WhyCode } from '../../../mesh/failure-reasons.ts'
import { presentedChain } from '../../../proxy/identity/peer-chain.ts'
import { dateFault, authenticate, readBundle, spiffeUriOf } from '../../../proxy/identity/peer-identity.ts'
import { dialTcp } from '../../../proxy/upstream/dial.ts'

/** Longer than the default request timeout of sidecars (15 s), so that their timeout response is received. */
/** `quietMs` is longer than a sidecar keeps a silent connection that it cannot serve. */
const limits = { requestMs: 30_000, handshakeMs: 5000, quietMs: 1000, endpoints: 16, bodyBytes: 4096 } as const

/** Body with which a sidecar answers after a timeout. */
const timeout = 'upstream request timeout'

/** End of the body with which a sidecar answers if it cannot reach its application or an endpoint, as in Envoy. */
const appFailure = 'reset reason: remote connection failure'

export interface EndpointProbe {
  at: string
  target: string
  code?: WhyCode
  text: string
}

export interface ProbeReport {
  sent: string
  outcome: string
  verdict: Verdict
  status?: number
  /** The cause, if the handshakes show one. */
  code?: WhyCode
  agrees: boolean
  /** How the live result differs from the explanation; empty if it does not. */
  differs: string
  /** What to do about the cause. */
  next?: string
  endpoints: EndpointProbe[]
}

interface Outcome {
  verdict: Verdict
  text: string
  status?: number
}

export async function probe(report: WhyReport, path: string, headers: readonly string[]): Promise<ProbeReport> {
  const { probe: facts, request } = report
  const sent = `${request.method} ${path}`
  if (facts === undefined || (facts.listen.port === 0 && facts.listen.socketPath === undefined)) {
    const outcome = 'not sent: the source has no upstream listener here'
    return { sent, outcome, verdict: 'unknown', agrees: false, differs: '', endpoints: [] }
  }
  const [outcome, endpoints] = await Promise.all([send(facts, request.method, path, headers), probeEndpoints(facts)])
  const at = facts.listen.socketPath ?? `${facts.listen.address}:${facts.listen.port}`
  // The sidecar accepts a connection before it has reached an endpoint, so for tcp only the handshakes show that none works.
  const isCutOff =
    endpoints.length === facts.targets.flatMap(each => each.endpoints).length &&
    endpoints.length > 0 &&
    endpoints.every(each => each.code !== undefined)
  const verdict = outcome.verdict === 'unknown' && isCutOff ? 'unreachable' : outcome.verdict
  const cause = verdict === 'unreachable' ? causeOf(outcome, endpoints, facts) : undefined
  return {
    sent: isHttpLike(facts.protocol) ? `${sent} to ${at}` : `a connection to ${at}`,
    outcome: outcome.text,
    verdict,
    ...(outcome.status === undefined ? {} : { status: outcome.status }),
    ...(cause === undefined ? {} : { code: cause.code }),
    ...(cause?.next === undefined ? {} : { next: cause.next }),
    ...compareVerdicts(report, verdict, cause?.text),
    endpoints,
  }
}

export function probeEndpoints({ targets, protocol }: WhyProbe): Promise<EndpointProbe[]> {
  return Promise.all(
    targets.flatMap(target => target.endpoints.slice(0, limits.endpoints).map(each => checkEndpoint(target, each, protocol))),
  )
}

/** Finds the cause of an unreachable call in the results of the handshakes. */
function causeOf(
  { text }: Outcome,
  endpoints: readonly EndpointProbe[],
  { targets }: WhyProbe,
): { code: WhyCode; text: string; next?: string } | undefined {
  for (const { at, code, text: said } of endpoints) {
    if (code === undefined) continue
    const proxy = code === 'endpoint-unreachable' ? 'sidecar' : code === 'gateway-unreachable' ? 'mesh gateway' : undefined
    const next = proxy && `check that the ${proxy} listens on ${at}, and that firewalls let this host connect to that port`
    return { code, text: `${at} ${said}`, ...(next && { next }) }
  }
  // All endpoints have valid certificates, so the failure is behind them.
  if (endpoints.length === 0 || !text.endsWith(appFailure)) return undefined
  const apps = targets.flatMap(({ app }) => app ?? [])
  const app = apps.length === 1 ? `the app at ${apps[0]}` : 'the app'
  return { code: 'app-unreachable', text: `the sidecar answers, but cannot reach ${app}` }
}

/** Compares the live verdict with the explained one. If the explanation left it open, there is no difference. */
function compareVerdicts(
  { verdict: explained, text }: WhyReport,
  live: Verdict,
  cause: string | undefined,
): Pick<ProbeReport, 'agrees' | 'differs'> {
  const because = cause === undefined ? '' : `; ${cause}`
  if (live === 'unknown' || explained === 'depends') return { agrees: false, differs: '' }
  if (explained === live) return { agrees: true, differs: '' }
  // The other cluster may allow or deny the call. Only an unreachable endpoint contradicts the explanation.
  if (explained === 'unknown' && live !== 'unreachable') return { agrees: false, differs: '' }
  return { agrees: false, differs: `expected ${explained} (${text}), but the result is ${live}${because}` }
}

function send(facts: WhyProbe, method: string, path: string, headers: readonly string[]): Promise<Outcome> {
  if (!isHttpLike(facts.protocol)) return sendBytes(facts)
  return isHttp2(facts.protocol) ? sendHttp2(facts, method, path, headers) : sendHttp1(facts, method, path, headers)
}

function listenerOf({ listen }: WhyProbe): { path: string } | { host: string; port: number } {
  return listen.socketPath === undefined ? { host: listen.address, port: listen.port } : { path: listen.socketPath }
}

function pairsOf(headers: readonly string[]): [string, string][] {
  return headers.map(line => [line.slice(0, line.indexOf(':')).trim(), line.slice(line.indexOf(':') + 1).trim()])
}

function sendHttp1(facts: WhyProbe, method: string, path: string, headers: readonly string[]): Promise<Outcome> {
  const place = listenerOf(facts)
  const where = 'path' in place ? { socketPath: place.path } : place
  return new Promise(resolve => {
    const fail = (error: Error) => resolve(unanswered(error))
    let outgoing: ClientRequest
    try {
      outgoing = requestHttp({ ...where, method, path, agent: false, timeout: limits.requestMs })
      for (const [name, value] of pairsOf(headers)) outgoing.appendHeader(name, value)
    } catch (error) {
      return fail(error as Error)
    }
    outgoing.on('response', incoming => {
      let body = ''
      incoming.setEncoding('latin1')
      incoming.on('data', (chunk: string) => (body = (body + chunk).slice(0, limits.bodyBytes)))
      incoming.on('error', fail)
      const denial = incoming.headers['x-isthmus-deny']
      incoming.on('end', () => resolve(answered(incoming.statusCode ?? 0, body, typeof denial === 'string' ? denial : '')))
    })
    outgoing.on('timeout', () => outgoing.destroy(new Error(`no answer within ${limits.requestMs / 1000} s`)))
    outgoing.on('error', fail)
    outgoing.end()
  })
}

function sendHttp2(facts: WhyProbe, method: string, path: string, headers: readonly string[]): Promise<Outcome> {
  const place = listenerOf(facts)
  return new Promise(resolve => {
    const session = connectHttp2('http://localhost', { createConnection: () => connectTcp({ ...place, allowHalfOpen: false }) })
    const done = (outcome: Outcome) => {
      resolve(outcome)
      session.destroy()
    }
    session.setTimeout(limits.requestMs, () => done(unanswered(new Error(`no answer within ${limits.requestMs / 1000} s`))))
    session.on('error', error => done(unanswered(error)))
    const stream = session.request({ ...Object.fromEntries(pairsOf(headers)), ':method': method, ':path': path })
    let status = 0
    let denial = ''
    let body = ''
    stream.on('response', head => {
      status = Number(head[':status'])
      const reason = head['x-isthmus-deny'] ?? head['grpc-message']
      denial = typeof reason === 'string' ? reason : ''
    })
    stream.on('data', (chunk: Buffer) => (body = (body + chunk.toString('latin1')).slice(0, limits.bodyBytes)))
    stream.on('error', error => done(unanswered(error)))
    stream.on('end', () => done(answered(status, body, denial)))
    stream.end()
  })
}

/** Recognizes responses of a sidecar itself by their status and body. */
function answered(status: number, body: string, denial: string): Outcome {
  const said = denial === '' ? '' : `; ${denial}`
  const text = `answered with ${status}${said}`
  if (status === 403 && body === 'RBAC: access denied') return { verdict: 'deny', text, status }
  if (status === 400 && body === 'malformed request path') return { verdict: 'deny', text, status }
  if (status === 503 && /^(?:no healthy upstream$|upstream connect error)/.test(body))
    return { verdict: 'unreachable', text: `${text}: ${body}`, status }
  if ((status === 504 && body === timeout) || denial === encodeURI(timeout)) {
    const settings = 'RequestTimeout of the service-router or service-resolver here, LocalRequestTimeoutMs of the service-defaults there'
    return { verdict: 'unreachable', text: `${text}: the request timed out (change ${settings})`, status }
  }
  if (status === 429 && body.startsWith('over the limit')) return { verdict: 'allow', text: `${text}: ${body}`, status }
  if (status === 404 && body === '') return { verdict: 'unreachable', text: `${text} and an empty body, as if no route matches`, status }
  return { verdict: 'allow', text, status }
}

function unanswered(error: Error): Outcome {
  return { verdict: 'unreachable', text: `no answer: ${error.message}` }
}

/** Only connects, because any data would reach the application. A connection that is closed at once counts as unreachable. */
function sendBytes(facts: WhyProbe): Promise<Outcome> {
  return new Promise(resolve => {
    const socket = connectTcp(listenerOf(facts))
    const done = (outcome: Outcome) => {
      clearTimeout(timer)
      resolve(outcome)
      socket.destroy()
    }
    const stands: Outcome = {
      verdict: 'unknown',
      text: 'connected; no data was sent, and a denial would only show after the first byte',
    }
    let timer = setTimeout(() => done(unanswered(new Error('the sidecar does not accept the connection'))), limits.handshakeMs)
    socket.on('connect', () => {
      clearTimeout(timer)
      timer = setTimeout(() => done(stands), limits.quietMs)
    })
    socket.on('data', () => done({ verdict: 'allow', text: 'connected, and received data' }))
    socket.on('error', error => done(unanswered(error)))
    socket.on('close', () => done(unanswered(new Error('the connection was closed'))))
  })
}

type ProbeTarget = WhyProbe['targets'][number]

async function checkEndpoint(
  target: ProbeTarget,
  { address, port }: { address: string; port: number },
  protocol: string,
): Promise<EndpointProbe> {
  const at = `${address}:${port}`
  const outcomeOf = (text: string, code?: WhyCode): EndpointProbe => ({
    at,
    target: target.target,
    text,
    ...(code === undefined ? {} : { code }),
  })
  const silence = `nothing within ${limits.handshakeMs / 1000} s`
  const dialed = await dialTcp({ address, port, leavesCluster: target.leavesCluster }, limits.handshakeMs)
  if (!dialed.ok) return outcomeOf(`cannot be reached: ${dialed.cause ?? silence}`, unreachableCode(target))
  return new Promise(resolve => {
    const done = (outcome: EndpointProbe) => {
      clearTimeout(timer)
      resolve(outcome)
      socket.destroy()
    }
    const ALPNProtocols = isHttp2(protocol) ? ['h2'] : ['http/1.1']
    // Accepts any certificate here; it is checked below in the same way as in the sidecar.
    const socket = connectTls({ socket: dialed.stream, servername: target.sni, ALPNProtocols, rejectUnauthorized: false })
    const failed = (what: string) => done(outcomeOf(...refusedAs(target, what)))
    const timer = setTimeout(() => failed(silence), limits.handshakeMs)
    socket.once('secureConnect', () => {
      const [text, code] = checkCertificate(target, presentedChain(socket))
      done(outcomeOf(text, code))
    })
    socket.on('error', (error: NodeJS.ErrnoException) => failed(error.code ?? error.message))
    socket.on('close', () => failed('the connection was closed'))
  })
}

function unreachableCode({ peer }: ProbeTarget): WhyCode {
  return peer === '' ? 'endpoint-unreachable' : 'gateway-unreachable'
}

/** A gateway closes the connection before the handshake if it does not serve the name. */
function refusedAs({ peer, sni }: ProbeTarget, what: string): [string, WhyCode] {
  if (peer === '') return [`does not finish a TLS handshake (${what})`, 'endpoint-unreachable']
  return [
    `closes the connection for server name ${sni} (${what}): it does not serve this name, cannot reach an instance, or limits this cluster's connections`,
    'wrong-sni',
  ]
}

function checkCertificate({ trustDomain, rootPems, spiffeIds }: ProbeTarget, chain: ReturnType<typeof presentedChain>): [string, WhyCode?] {
  const roots = readBundle(rootPems)
  const now = Date.now()
  const [leaf] = chain
  if (leaf === undefined) return ['shows no certificate', 'wrong-identity']
  const until = new Date(leaf.validTo)
  const uri = spiffeUriOf(leaf) ?? 'a server without a SPIFFE ID'
  const clocks = `the clock of this host (${new Date(now).toISOString()}) or of the server is wrong`
  if (until.getTime() <= now)
    return [`is ${uri}, whose certificate expired at ${until.toISOString()}: it was not renewed, or ${clocks}`, 'certificate-expired']
  const from = new Date(leaf.validFrom)
  if (from.getTime() > now)
    return [`is ${uri}, whose certificate is not valid before ${from.toISOString()}: ${clocks}`, 'certificate-not-yet-valid']
  const made = authenticate(chain, (_realm, domain) => (domain === trustDomain ? roots : undefined), now)
  const fault = made.ok ? undefined : dateFault(chain, roots, now)
  if (fault) return [`is ${uri}, and ${fault.text}: ${clocks}`, fault.early ? 'certificate-not-yet-valid' : 'certificate-expired']
  if (!made.ok) return [`is ${uri}, whose certificate is not signed by a root of ${trustDomain} (${made.reason})`, 'wrong-identity']
  if (!spiffeIds.includes(made.tlsPeer.uri)) return [`is ${uri}, which is not an expected identity`, 'wrong-identity']
  return [`is ${uri}, valid until ${until.toISOString()}`]
}
