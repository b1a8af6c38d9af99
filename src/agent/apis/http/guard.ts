/**
 * Refuses requests that come from foreign web pages. Without ACLs, any web page open in a browser on this machine could call the API. Therefore
 * requests that the browser marks as cross-site are refused, and so are requests with an unknown name in Host, which may be an attack by DNS
 * rebinding. Programs other than browsers do not send these headers. The error tells how to allow the request.
 */
import type { IncomingMessage } from 'node:http'
import { isIP, type Socket } from 'node:net'
import type { Origin } from '../../../lib/net/origin.ts'
import type { Route } from './route.ts'

export interface Refusal {
  status: number
  body: string
}

export interface GuardSettings {
  /** Names, besides addresses and localhost, that are accepted in Host; lower case. */
  allowedHosts: ReadonlySet<string>
  /** Whether the request came over TLS. Then every Host is accepted, because the browser has checked it against the certificate. */
  isEncrypted: boolean
  /** Whether the request is for a static file of the web UI. Such files hold no data, so other sites may link to them. */
  isUiFile?: boolean
}

/** Returns undefined if the request may go on. `authority` is the host that the request names. */
export function guard(
  request: IncomingMessage,
  authority: string | undefined,
  origin: Origin,
  settings: GuardSettings,
): Refusal | undefined {
  // Browsers cannot connect to unix sockets, whose clients send arbitrary Host headers.
  // A relayed request was already checked by the client agent or server that relayed it.
  if (origin.kind === 'unix' || isRelayed(origin)) return undefined
  if (authority !== undefined) {
    const host = hostOf(authority)
    if (host === undefined) return { status: 400, body: 'malformed Host header; send the address that you connect to' }
    if (!isOwnName(host, settings)) {
      return {
        status: 403,
        body: `Host ${JSON.stringify(host)} is not an address, not localhost and not configured: refused, because it may be a DNS rebinding attack; use the address, or add the name to http_config.allowed_hosts`,
      }
    }
  }
  return settings.isUiFile ? undefined : crossSite(request, authority)
}

function crossSite(request: IncomingMessage, authority: string | undefined): Refusal | undefined {
  const site = request.headers['sec-fetch-site']
  const origin = request.headers.origin
  const foreign =
    (site !== undefined && site !== 'same-origin' && site !== 'none') || (origin !== undefined && !isSameOrigin(origin, authority))
  if (!foreign) return undefined
  return {
    status: 403,
    body: 'refused: a web page of another origin sent this request; call the API from a program instead',
  }
}

/** Whether the `Origin` header (scheme, host and port of the page) names the host and port that the request was sent to. */
function isSameOrigin(origin: string, authority: string | undefined): boolean {
  const match = /^https?:\/\/([^/]+)$/i.exec(origin)
  return match !== null && authority !== undefined && match[1]!.toLowerCase() === authority.toLowerCase()
}

/** The host of `host[:port]`; undefined if the text has another form. */
export function hostOf(authority: string): string | undefined {
  const match = /^(?:\[([0-9a-fA-F:.]+)\]|([A-Za-z0-9._-]+))(?::\d{1,5})?$/.exec(authority)
  return (match?.[1] ?? match?.[2])?.toLowerCase()
}

function isOwnName(host: string, settings: GuardSettings): boolean {
  return settings.isEncrypted || isIP(host) !== 0 || host === 'localhost' || isAmong(host, settings.allowedHosts)
}

/** Whether `names` contains the host. `*.example.com` matches all names below example.com. */
function isAmong(host: string, names: ReadonlySet<string>): boolean {
  if (names.has(host)) return true
  for (let dot = host.indexOf('.'); dot !== -1; dot = host.indexOf('.', dot + 1)) if (names.has(`*${host.slice(dot)}`)) return true
  return false
}

/** Headers that proxies add to requests that they forward. */
export const forwardingHeaders = ['forwarded', 'x-forwarded-for', 'x-forwarded-host', 'x-real-ip', 'via'] as const

export function isForwarded(headers: IncomingMessage['headers']): boolean {
  return forwardingHeaders.some(name => headers[name] !== undefined)
}

/** Whether a request may use `localOnly` routes: it comes from this machine, and not through a proxy. */
export function isLocal(origin: Origin, headers: IncomingMessage['headers']): boolean {
  return (origin.kind === 'unix' || origin.kind === 'loopback') && !isForwarded(headers)
}

/** Whether another agent of the cluster has relayed the request for its client. */
export function isRelayed(origin: Origin): boolean {
  return origin.kind === 'node' || origin.kind === 'server'
}

/** Why a request may not use a route because of where it comes from; undefined if it may. */
export function refusalOfOrigin(
  { localOnly, directOnly, notRelayed }: Pick<Route, 'localOnly' | 'directOnly' | 'notRelayed'>,
  origin: Origin,
  headers: IncomingMessage['headers'],
): string | undefined {
  if (origin.kind === 'server' || isLocal(origin, headers)) return undefined
  return localOnly ?? (isForwarded(headers) ? directOnly : undefined) ?? (origin.kind === 'node' ? notRelayed : undefined)
}

/** Counts the open connections of each client address. Connections over unix sockets are not counted. */
export class ConnectionCounter {
  readonly #limit: number
  readonly #forProxies: () => number
  readonly #open = new Map<string, number>()

  /** `forProxies` returns how many connections loopback clients may open beyond the limit. */
  constructor(limit: number, forProxies = () => 0) {
    this.#forProxies = forProxies
    this.#limit = limit
  }

  /** True if the client has more than half of the connections that it may open. */
  isCrowded(origin: Origin): boolean {
    return origin.kind !== 'unix' && (this.#open.get(origin.address) ?? 0) > this.#limit / 2
  }

  /** Returns false if the client has too many connections. */
  admit(socket: Socket, origin: Origin): boolean {
    if (origin.kind === 'unix') return true
    const { address } = origin
    const open = this.#open.get(address) ?? 0
    if (open >= this.#limit && (origin.kind !== 'loopback' || open >= this.#limit + this.#forProxies())) return false
    this.#open.set(address, open + 1)
    socket.once('close', () => {
      const left = (this.#open.get(address) ?? 1) - 1
      if (left > 0) this.#open.set(address, left)
      else this.#open.delete(address)
    })
    return true
  }
}
