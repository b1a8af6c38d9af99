/**
 * `isthmus why --live`: sends the request through the upstream listener of the sidecar, as the app would. A GET or HEAD is repeated with
 * another Host header, to detect an app that accepts only its own host name. Each endpoint is also tested with TLS handshakes.
 */
import { request as requestHttp, type ClientRequest } from 'node:http'
import { connect as connectHttp2 } from 'node:http2'
import { connect as connectTcp, type Socket } from 'node:net'
import { readRefusal, refusalHeader } from '../../../../mesh/failures/refusal-header.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { isHttp2, isHttpLike } from '../../../../mesh/config/protocol.ts'
import { parseServiceName, type Verdict, type WhyProbe, type WhyReport } from '../../../../mesh/explain/why-report.ts'
import type { WhyCode } from '../../../../mesh/failures/failure-reasons.ts'
import { isHostRefusal } from '../../../../mesh/match/host-rewrite.ts'
import { hostOf } from '../../../../mesh/plan/mesh-names.ts'
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { probeEndpoints } from '../../../../proxy/control/endpoint-probe.ts'
import type { EndpointProbe } from '../../../../wire/proxies/proxy-queries.ts'
import { connectAs } from './pod-call.ts'

const limits = {
  /** Timeout of the test request. It exceeds the sidecars' default request timeout (15 s), so that their timeout response is received. */
  requestMs: 30_000,
  handshakeMs: 5000,
  /**
   * How long an idle TCP connection must stay open to count as connected. A sidecar that cannot serve the connection closes it within this
   * time.
   */
  quietMs: 1000,
  /** A response body that has not ended after this time counts as a stream, and is not read further. */
  bodyMs: 2000,
  bodyBytes: 4096,
} as const

/** Body with which a sidecar answers after a timeout. */
const timeout = 'upstream request timeout'

/** End of the body with which a sidecar answers if it cannot reach its application or an endpoint, as in Envoy. */
const appFailure = 'reset reason: remote connection failure'

export interface ProbeReport {
  sent: string
  outcome: string
  verdict: Verdict
  status?: number
  /** The cause of the failure, if the test found one. */
  code?: WhyCode
  agrees: boolean
  /** How the live result differs from the agent's prediction; empty if it does not. */
  differs: string
  /** What to do about the cause. */
  next?: string
  endpoints: EndpointProbe[]
  /** A finding of the handshakes, or of the request with another Host header, that `outcome` does not show. */
  note?: string
}

interface Outcome {
  verdict: Verdict
  text: string
  status?: number
  isTimeout?: boolean
  /** True if the sidecar accepted a TCP connection, and then closed it without data. */
  isClosed?: boolean
  /** True if a sidecar has answered that it cannot connect to its application or an endpoint. */
  isUnconnected?: boolean
  /** Where the request went, if not to the upstream listener. */
  at?: string
}

/** The outcome if the test request times out. The verdict is unknown, because the call's own timeout may be longer. */
const stillWaiting: Outcome = { verdict: 'unknown', text: `no answer yet after ${limits.requestMs / 1000} s` }

export async function probe(
  report: WhyReport,
  path: string,
  headers: readonly string[],
  client?: AgentClient,
  handshakes = probeEndpoints,
): Promise<ProbeReport> {
  const { probe: facts, request } = report
  const sent = `${request.method} ${path}`
  const notSent: Outcome = {
    verdict: 'unknown',
    text: 'not sent: the source has no upstream listener here; send it with curl, under "isthmus run --as SRC" for a mesh name',
  }
  if (facts === undefined && report.source.includes('@')) notSent.text = "not sent: run this on the caller's host"
  else if (facts === undefined && report.verdict === 'unreachable') notSent.text = 'not sent: the call stops at the failed step above'
  if (facts === undefined) return { sent, outcome: notSent.text, verdict: 'unknown', agrees: false, differs: '', endpoints: [] }
  const hasListener = !facts.isFromPod && (facts.listen.port !== 0 || facts.listen.socketPath !== undefined)
  const sending =
    facts.isFromPod && client ? sendAs(report, path, headers, client) : hasListener ? send(facts, request.method, path, headers) : notSent
  const [answer, endpoints] = await Promise.all([sending, handshakes(facts)])
  // A 404 may also come from the app, so it counts as a missing route only if the explanation predicted one.
  const outcome: Outcome =
    answer.status === 404 && report.code === 'no-route'
      ? { ...answer, verdict: 'unreachable', text: `${answer.text}: no route matches` }
      : answer
  const at = hasListener ? (facts.listen.socketPath ?? `${facts.listen.address}:${facts.listen.port}`) : answer.at
  // For the protocol tcp, a successful connect proves nothing, because the sidecar accepts before it has reached an endpoint. Only the
  // handshakes show that no endpoint works.
  const isCutOff =
    endpoints.length === facts.targets.flatMap(each => each.endpoints).length &&
    endpoints.length > 0 &&
    endpoints.every(each => each.code !== undefined && each.code !== 'path-mtu')
  const verdict = outcome.verdict === 'unknown' && isCutOff ? 'unreachable' : outcome.verdict
  const cause =
    verdict === 'unreachable'
      ? causeOf(outcome, endpoints, report)
      : (faultOf(endpoints.filter(each => each.code === 'path-mtu')) ?? (await refusedHost(report, outcome, path, headers)))
  return {
    sent: at === undefined ? sent : `${isHttpLike(facts.protocol) ? sent : 'a connection'} to ${at}`,
    outcome: outcome.text,
    verdict,
    ...(outcome.status === undefined ? {} : { status: outcome.status }),
    ...(cause?.code === undefined ? {} : { code: cause.code }),
    ...(cause?.next === undefined ? {} : { next: cause.next }),
    ...compareVerdicts(report, verdict, cause?.text),
    endpoints,
    ...(cause?.code === 'host-rejected' && { note: cause.text }),
  }
}

/** A successful test proves nothing while a sidecar of the source reports that it does not serve the upstream's port. */
export function doubtForeignAnswer(live: ProbeReport, recent: readonly { kind: string }[]): ProbeReport {
  if (live.verdict !== 'allow' || !recent.some(({ kind }) => kind === 'upstream-closed')) return live
  return { ...live, verdict: 'unknown', agrees: false, differs: 'another program may have answered on the port of the upstream' }
}

interface Cause {
  /** Absent if the test cannot tell several causes apart. */
  code?: WhyCode
  text: string
  next?: string | undefined
}

function faultOf(endpoints: readonly EndpointProbe[]): Cause | undefined {
  const { at, code, text, next } = endpoints.find(each => each.code !== undefined) ?? {}
  return code && { code, text: `${at} ${text}`, next }
}

/**
 * Detects an app that rejects the mesh name as Host header, by repeating the request with the other kind of Host. A call to an upstream's
 * local port has a loopback Host, while a call by name has the mesh name.
 */
async function refusedHost(
  { probe: facts, request, destination }: WhyReport,
  first: Outcome,
  path: string,
  headers: readonly string[],
): Promise<Cause | undefined> {
  const name = parseServiceName(destination)
  if (!name || facts!.isFromPod || first.verdict !== 'allow' || first.status === undefined || !['GET', 'HEAD'].includes(request.method))
    return undefined
  const given = pairsOf(headers).find(([each]) => /^host$/i.test(each))?.[1]
  if (isHostRefusal(first.status) !== (given !== undefined)) return undefined
  const host = given ?? hostOf(name)
  const others = headers.filter(line => !/^\s*host\s*:/i.test(line))
  const second = await send(facts!, request.method, path, [...others, `Host: ${given ? 'localhost' : host}`])
  const [named, local] = given ? [first, second] : [second, first]
  if (second.verdict !== 'allow' || !isHostRefusal(named.status) || isHostRefusal(local.status)) return undefined
  const command = `isthmus share ${shellWord(name.service)} --with SERVICE@PEER --host-header localhost`
  return {
    code: 'host-rejected',
    text: `the app answers ${named.status} for the Host ${host}, and ${local.status} for a loopback Host: it accepts only its own name`,
    next: `${name.peer ? `ask the operator of ${name.peer} to ` : ''}allow that name in the app, or set the header: ${command}`,
  }
}

/** Finds the cause of an unreachable call in the results of the handshakes. */
function causeOf(
  { isTimeout, isClosed, isUnconnected }: Outcome,
  endpoints: readonly EndpointProbe[],
  report: WhyReport,
): Cause | undefined {
  // While one endpoint works, calls avoid the broken ones. The exception is an endpoint that only loses large packets, so only that fault
  // can then explain a timeout.
  const hasWorking = endpoints.some(each => each.code === undefined)
  const fault = faultOf(hasWorking && isTimeout ? endpoints.filter(each => each.code === 'path-mtu') : endpoints)
  if (fault) return fault
  if (isTimeout)
    return {
      code: 'timeout',
      text: 'the endpoints answer, and a timeout of a sidecar has ended the request (change RequestTimeout of the service-router or service-resolver here, LocalRequestTimeoutMs of the service-defaults there)',
    }
  if (endpoints.length === 0) return undefined
  // All endpoints have valid certificates, so the failure is behind them.
  const apps = report.probe!.targets.flatMap(({ app }) => app ?? [])
  const app = apps.length === 1 ? `the app at ${apps[0]}` : 'the app'
  if (isClosed && report.verdict !== 'deny')
    return { text: `the sidecar answers, so ${app} is down or closes the connection, or a sidecar denies or limits the call` }
  return isUnconnected ? { code: 'app-unreachable', text: `the sidecar answers, but cannot reach ${app}` } : undefined
}

/** Compares the live verdict with the verdict that the agent predicted. An undecided prediction does not count as a difference. */
function compareVerdicts(
  { verdict: explained, text }: WhyReport,
  live: Verdict,
  cause: string | undefined,
): Pick<ProbeReport, 'agrees' | 'differs'> {
  const because = cause === undefined ? '' : `; ${cause}`
  if (live === 'unknown' || explained === 'depends') return { agrees: false, differs: '' }
  if (explained === live) return { agrees: true, differs: '' }
  // The prediction is `unknown` if the other cluster may allow or deny the call. Only an unreachable endpoint contradicts that prediction.
  if (explained === 'unknown' && live !== 'unreachable') return { agrees: false, differs: '' }
  return { agrees: false, differs: `expected ${explained} (${text}), but the result is ${live}${because}` }
}

/** Sends the test request to the sidecar's upstream listener, or over `socket` if that is given. */
function send(facts: WhyProbe, method: string, path: string, headers: readonly string[], socket?: Socket): Promise<Outcome> {
  if (!isHttpLike(facts.protocol)) return sendBytes(facts)
  return (isHttp2(facts.protocol) ? sendHttp2 : sendHttp1)(facts, method, path, headers, socket)
}

async function sendAs(report: WhyReport, path: string, headers: readonly string[], client: AgentClient): Promise<Outcome> {
  const { source, destination, request, probe: facts, verdict } = report
  const connected = await connectAs(source, facts!, client, limits.handshakeMs).catch(messageOf)
  if (typeof connected !== 'object') return { verdict: 'unknown', text: `not sent: ${connected ?? 'no endpoint is healthy'}` }
  const { socket, at } = connected
  const host = `Host: ${hostOf(parseServiceName(destination)!)}`
  const outcome = await (isHttpLike(facts!.protocol)
    ? send(facts!, request.method, path, [host, ...headers], socket)
    : awaitClose(socket, verdict))
  socket.destroy()
  return { ...outcome, at: `${at}, from here with a certificate of ${source}` }
}

/**
 * Waits to see whether a TCP connection stays open. The destination's sidecar closes it both when intentions deny it and when the app
 * refuses it, so the predicted verdict decides between the two.
 */
function awaitClose(socket: Socket, explained: Verdict): Promise<Outcome> {
  const closed: Outcome = {
    verdict: explained === 'deny' ? 'deny' : 'unreachable',
    text: 'the connection was closed: it is denied, or the app does not listen',
  }
  return new Promise(resolve => {
    socket.setTimeout(limits.bodyMs, () => resolve({ verdict: 'allow', text: 'connected, and the connection stays open' }))
    socket.once('data', () => resolve({ verdict: 'allow', text: 'connected, and received data' }))
    socket.once('close', () => resolve(closed))
  })
}

function listenerOf({ listen }: WhyProbe): { path: string } | { host: string; port: number } {
  return listen.socketPath === undefined ? { host: listen.address, port: listen.port } : { path: listen.socketPath }
}

function pairsOf(headers: readonly string[]): [string, string][] {
  return headers.map(line => [line.slice(0, line.indexOf(':')).trim(), line.slice(line.indexOf(':') + 1).trim()])
}

function sendHttp1(facts: WhyProbe, method: string, path: string, headers: readonly string[], socket?: Socket): Promise<Outcome> {
  const place = listenerOf(facts)
  const where = 'path' in place ? { socketPath: place.path } : place
  return new Promise(resolve => {
    const fail = (error: Error) => resolve(unanswered(error))
    let outgoing: ClientRequest
    try {
      outgoing = requestHttp({ ...(socket ? { createConnection: () => socket } : { ...where, agent: false }), method, path })
      outgoing.setTimeout(limits.requestMs)
      for (const [name, value] of pairsOf(headers)) outgoing[/^host$/i.test(name) ? 'setHeader' : 'appendHeader'](name, value)
    } catch (error) {
      return fail(error as Error)
    }
    outgoing.on('response', incoming => {
      let body = ''
      incoming.setEncoding('latin1')
      incoming.on('data', (chunk: string) => (body = (body + chunk).slice(0, limits.bodyBytes)))
      incoming.on('error', fail)
      const denial = incoming.headers['x-isthmus-deny']
      const done = () => {
        clearTimeout(timer)
        resolve(
          answered(incoming.statusCode ?? 0, body, typeof denial === 'string' ? denial : '', incoming.headers[refusalHeader]?.toString()),
        )
        outgoing.destroy()
      }
      const timer = setTimeout(done, limits.bodyMs)
      incoming.on('end', done)
    })
    outgoing.on('timeout', () => {
      resolve(stillWaiting)
      outgoing.destroy()
    })
    outgoing.on('error', fail)
    outgoing.end()
  })
}

function sendHttp2(facts: WhyProbe, method: string, path: string, headers: readonly string[], socket?: Socket): Promise<Outcome> {
  const place = listenerOf(facts)
  return new Promise(resolve => {
    const session = connectHttp2('http://localhost', { createConnection: () => socket ?? connectTcp({ ...place, allowHalfOpen: false }) })
    const done = (outcome: Outcome) => {
      resolve(outcome)
      session.destroy()
    }
    session.setTimeout(limits.requestMs, () => done(stillWaiting))
    session.on('error', error => done(unanswered(error)))
    const stream = session.request({
      ...Object.fromEntries(pairsOf(headers).map(([name, value]) => [/^host$/i.test(name) ? ':authority' : name, value])),
      ':method': method,
      ':path': path,
    })
    let status = 0
    let denial = ''
    let refusal: string | undefined
    let body = ''
    stream.on('response', head => {
      status = Number(head[':status'])
      const reason = head['x-isthmus-deny'] ?? head['grpc-message']
      refusal = head[refusalHeader]?.toString()
      denial = typeof reason === 'string' ? reason : ''
      setTimeout(() => done(answered(status, body, denial, refusal)), limits.bodyMs).unref()
    })
    stream.on('data', (chunk: Buffer) => (body = (body + chunk.toString('latin1')).slice(0, limits.bodyBytes)))
    stream.on('error', error => done(unanswered(error)))
    stream.on('end', () => done(answered(status, body, denial, refusal)))
    stream.end()
  })
}

/** Converts a response to an outcome. A sidecar's own responses have the refusal header, or else the status and body of Envoy's. */
function answered(status: number, body: string, denial: string, refusal: string | undefined): Outcome {
  const reason = refusal && readRefusal(refusal).reason
  const said = denial === '' ? '' : `; ${denial}`
  const text = `answered with ${status}${said}`
  if (status === 403 && body === 'RBAC: access denied') return { verdict: 'deny', text, status }
  if (status === 400 && reason === 'malformed-path') return { verdict: 'deny', text, status }
  if (status === 503 && /^(?:no healthy upstream$|upstream connect error)/.test(body))
    return { verdict: 'unreachable', text: `${text}: ${body}`, status, isUnconnected: body.endsWith(appFailure) }
  if ((status === 504 && body === timeout) || denial === encodeURI(timeout))
    return { verdict: 'unreachable', text: `${text}: the request timed out`, status, isTimeout: true }
  if (status === 429 && reason === 'rate-limited') return { verdict: 'allow', text: `${text}: ${body}`, status }
  return { verdict: 'allow', text, status }
}

function unanswered(error: Error): Outcome {
  return { verdict: 'unreachable', text: `no answer: ${error.message}` }
}

/**
 * Tests a TCP upstream by only connecting, because any data would reach the app. A connection that is closed at once counts as unreachable.
 */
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
    socket.on('error', (error: NodeJS.ErrnoException) => done({ ...unanswered(error), isClosed: error.code === 'ECONNRESET' }))
    socket.on('close', () => done({ ...unanswered(new Error('the connection was closed')), isClosed: true }))
  })
}
