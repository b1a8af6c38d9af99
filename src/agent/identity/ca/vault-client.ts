/**
 * Calls Vault's HTTP API as Vault's own client does: it follows one redirect of a standby, and retries a request that a node cannot answer
 * yet. Errors name the request, and never contain a secret.
 */
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import { setTimeout as delay } from 'node:timers/promises'
import * as z from 'zod'
import { egressRequest, type EgressOptions } from '../../../lib/dial/egress-request.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { readLimited } from '../../../lib/net/read-limited.ts'
import { tryParseJson } from '../../../lib/text/try-parse-json.ts'

const timeoutMs = 10_000
const maxResponseBytes = 1024 * 1024
const retryDelaysMs = [1000, 2000]
/** A performance standby answers 412 until it has replicated a new token. */
const retriedStatuses = new Set([412, 429, 500, 502, 503, 504])
const redirectStatuses = new Set([301, 302, 307])
const Refusal = z.object({ errors: z.array(z.string()) })

export interface VaultServer {
  address: string
  /** The CA of Vault's certificate, as a file or in PEM. If both are empty, the system's roots apply. */
  caFile: string
  caPem: string
  /** The client certificate and its key, for a Vault that requires one. Both are empty otherwise. */
  certFile: string
  keyFile: string
  /** The name in Vault's certificate. If it is empty, the host of the address applies. */
  serverName: string
}

type TlsSettings = Pick<EgressOptions, 'ca' | 'tls'>

interface VaultRequest {
  body?: object
  /** Headers with an empty value are omitted. */
  headers?: Record<string, string>
  /** Returns true for a status that is no error. Default: 200 only. */
  accepts?: (status: number) => boolean
}

/** Returns the JSON of the response. A 403 throws an error with the code `permission-denied` as its cause. */
export async function callVault(server: VaultServer, path: string, request: VaultRequest = {}): Promise<unknown> {
  const { accepts = status => status === 200 } = request
  const url = new URL(`${server.address.replace(/\/+$/, '')}/v1/${path}`)
  try {
    const read = async (file: string) => (file === '' ? undefined : readFile(file, 'utf8'))
    const [ca = server.caPem || undefined, cert, key] = await Promise.all([server.caFile, server.certFile, server.keyFile].map(read))
    const settings = { ca, tls: { cert, key, servername: server.serverName } }
    for (let attempt = 0; ; attempt++) {
      const { status, json } = await exchangeWithActive(url, request, settings)
      if ((json as { sealed?: unknown } | undefined)?.sealed) throw new Error('Vault is sealed')
      if (accepts(status)) return json
      if (!retriedStatuses.has(status) || attempt === retryDelaysMs.length) throw refusalOf(status, json)
      await delay(retryDelaysMs[attempt])
    }
  } catch (cause) {
    throw new MeshError('unavailable', `Vault at ${url.origin}, ${path.split('?')[0]}: ${messageOf(cause)}`, { cause })
  }
}

function refusalOf(status: number, json: unknown): MeshError {
  const why = Refusal.safeParse(json).data?.errors.join('; ').replaceAll(/\s+/g, ' ').trim().slice(0, 300)
  return new MeshError(status === 403 ? 'permission-denied' : 'unavailable', `status ${status}${why ? `: ${why}` : ''}`)
}

async function exchangeWithActive(url: URL, request: VaultRequest, settings: TlsSettings) {
  const first = await exchange(url, request, settings)
  if (!redirectStatuses.has(first.status) || first.location === undefined) return first
  const active = new URL(first.location, url)
  if (![url.protocol, 'https:'].includes(active.protocol))
    throw new Error(`it redirects to ${active.origin}, which has no TLS; correct api_addr in Vault's configuration`)
  return exchange(active, request, settings)
}

async function exchange(url: URL, { body, headers: given = {} }: VaultRequest, settings: TlsSettings) {
  // A Vault Agent or Proxy with `require_request_header` refuses requests without this header.
  const headers = { 'X-Vault-Request': 'true', ...Object.fromEntries(Object.entries(given).filter(([, value]) => value !== '')) }
  const signal = AbortSignal.timeout(timeoutMs)
  const request = await egressRequest(url, { method: body ? 'POST' : 'GET', headers, ...settings, signal, leavesCluster: true })
  try {
    const [response] = (await once(request.end(body && JSON.stringify(body)), 'response')) as [IncomingMessage]
    const json = tryParseJson(await readLimited(response, maxResponseBytes))
    return { status: response.statusCode!, location: response.headers.location, json }
  } finally {
    request.on('error', () => undefined).destroy()
  }
}
