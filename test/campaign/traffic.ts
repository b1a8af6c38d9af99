/** The callers. They send numbered HTTP and TCP calls through their sidecars, or as guests to a gateway, and check that each response is complete and their own. */
import { Agent, request, type ClientRequest, type RequestOptions } from 'node:http'
import { Agent as TlsAgent, request as requestTls } from 'node:https'
import { connect } from 'node:net'
import type { Writable } from 'node:stream'
import { setTimeout as delay } from 'node:timers/promises'
import { beginCall, bodyOf, halvesOf, pathText, type Call, type Path, type Shape } from './calls.ts'
import { reportTruncatedTcp } from './checker.ts'
import type { Dice } from './dice.ts'
import { guestDomain, guestName, guestServices } from './guests.ts'
import { count, violation } from './journal.ts'
import { services, virtualName, type Instance, type Site } from './site.ts'

/** `refused`: the call ended before it reached an app. `interrupted`: it reached one, and got no complete response. */
type Outcome = 'allowed' | 'refused' | 'interrupted'

/** A caller gives up after this time. That is no violation. */
const timeoutMs = 20_000
const pool = new Agent({ keepAlive: true })
/** The gateway's certificate is not checked here, because faults rotate its root. */
const guestPool = new TlsAgent({ keepAlive: true, rejectUnauthorized: false })
const smallest: Shape = { url: '/private', framing: 'length', mode: 'echo', requestBytes: 0, responseBytes: 20, pauseMs: 0 }

/** An evicted workload is left out, because peers still accept its certificate. */
export function pathsTo(site: Site): Path[] {
  const callers = [...site.members, ...site.peer.members].filter(each => each.service !== 'db')
  return [
    ...callers.flatMap(from => services.map(service => ({ from, site, service }))),
    ...site.guestClients.flatMap(from => guestServices.map(service => ({ from, site, service }))),
  ]
}

export async function sendRandomCalls(sites: Site[], dice: Dice, stop: AbortSignal): Promise<void> {
  while (!stop.aborted) {
    const path = dice.pick(pathsTo(dice.pick(sites)))
    const bytes = dice.pick([20, 3000, 200_000])
    const shape: Shape = {
      url: dice.pick(['/public/x', '/private']),
      framing: dice.pick(['length', 'chunked', 'close']),
      mode: dice.pick(['echo', 'download', 'upload']),
      requestBytes: path.service === 'db' || dice.chance(0.6) ? bytes : 0,
      responseBytes: bytes,
      pauseMs: dice.pick([0, 0, 300, 1500]),
    }
    await send(path, shape, 20)
    await delay(dice.between(50, 250))
  }
}

/** Sends one small call. */
export function probe(path: Path, url: Shape['url']): Promise<{ call: Call; outcome: Outcome }> {
  return send(path, { ...smallest, url }, 1)
}

async function send(path: Path, shape: Shape, echoLines: number): Promise<{ call: Call; outcome: Outcome }> {
  const call = beginCall(path, shape)
  const isComplete = await (path.service === 'db' ? sendTcp(call, path.from as Instance, echoLines) : sendHttp(call))
  const outcome = isComplete ? 'allowed' : call.reached.length === 0 ? 'refused' : 'interrupted'
  count(`calls ${outcome}`)
  if ('certificate' in path.from) count(`calls of guests ${outcome}`)
  else if (path.from.heldAddresses) count(`calls to held addresses ${outcome}`)
  return { call, outcome }
}

function addressOf(from: Instance, { site, service }: Path): { host: string; port: number; name: string } {
  const name = virtualName(service, site, from.site)
  if (from.heldAddresses) return { host: from.heldAddresses.get(name)!, port: 80, name }
  return { host: '127.0.0.1', port: from.httpProxy ?? from.upstreams![`${service}@${site.name}`]!, name }
}

function sendRequestBody(call: Call, to: Writable): void {
  const [first, second] = halvesOf(call, call.requestBytes)
  to.write(first)
  setTimeout(() => to.writable && to.end(second), call.pauseMs)
}

function openRequest(call: Call, options: RequestOptions): ClientRequest {
  const { from, id, url } = call
  if ('certificate' in from) {
    const { cert, key } = from.certificate
    const headers = { host: `${call.service}--${guestName}.${guestDomain}`, 'x-id': id }
    return requestTls({ ...options, port: call.site.ports.gateway, path: url, headers, cert, key, agent: guestPool })
  }
  const { host, port, name } = addressOf(from, call)
  return request({
    ...options,
    host,
    port,
    path: from.httpProxy ? `http://${name}${url}` : url,
    headers: { host: name, 'x-id': id },
    agent: pool,
  })
}

function sendHttp(call: Call): Promise<boolean> {
  return new Promise(resolve => {
    const method = call.requestBytes > 0 ? 'POST' : 'GET'
    const outgoing = openRequest(call, { host: '127.0.0.1', method, signal: AbortSignal.timeout(timeoutMs) })
    outgoing.on('error', () => resolve(false))
    outgoing.on('response', response => {
      const chunks: Buffer[] = []
      response.on('data', (chunk: Buffer) => chunks.push(chunk))
      response.on('error', () => resolve(false))
      response.on('end', () => {
        if (response.statusCode === 403) count('calls refused with 403')
        if (response.statusCode !== 200) return resolve(false)
        const body = Buffer.concat(chunks)
        const text = `${call.id} ${pathText(call)}: ${body.length} of ${call.responseBytes} bytes, framing ${call.framing}`
        if (!body.equals(bodyOf(call, body.length))) violation("another call's response", text)
        else if (body.length !== call.responseBytes) violation('truncated response looks complete', text)
        resolve(true)
      })
    })
    if (call.requestBytes > 0) sendRequestBody(call, outgoing)
    else outgoing.end()
  })
}

function sendTcp(first: Call, from: Instance, echoLines: number): Promise<boolean> {
  const { host, port, name } = addressOf(from, first)
  const socket = connect({ host, port, allowHalfOpen: true, timeout: timeoutMs })
  let call = first
  let received = ''
  let awaitsTunnel = from.httpProxy !== undefined
  const sendCall = () => {
    socket.write(`${call.id}\n`)
    if (call.mode === 'upload') sendRequestBody(call, socket)
  }
  const sendNextLine = () => {
    if (!socket.writable) return
    call = beginCall(call, call, call)
    sendCall()
  }
  return new Promise(resolve => {
    const succeed = () => {
      socket.end()
      resolve(true)
    }
    // A reset, because the app would take an orderly close for the end of an upload.
    const abort = () => {
      if (!socket.destroyed) socket.resetAndDestroy()
      resolve(false)
    }
    socket.on('error', abort)
    socket.on('timeout', abort)
    socket.on('connect', () => {
      if (awaitsTunnel) socket.write(`CONNECT ${name}:1 HTTP/1.1\r\nhost: ${name}\r\n\r\n`)
      else sendCall()
    })
    socket.on('data', (chunk: Buffer) => {
      received += chunk.toString()
      if (awaitsTunnel && received.includes('\r\n\r\n')) {
        if (!received.startsWith('HTTP/1.1 200')) return abort()
        awaitsTunnel = false
        received = ''
        sendCall()
      } else if (!awaitsTunnel && call.mode === 'echo' && received.endsWith('\n')) {
        if (received !== `${call.id}\n`) violation("another call's response", `${call.id} ${pathText(call)}`)
        received = ''
        if (--echoLines > 0) setTimeout(sendNextLine, 300)
        else succeed()
      }
    })
    socket.on('end', () => {
      if (echoLines === 0) return
      if (received === (call.mode === 'download' ? bodyOf(call, call.responseBytes).toString() : 'stored')) return succeed()
      if (call.mode === 'download' && received !== '') reportTruncatedTcp(call, socket)
      abort()
    })
  })
}
