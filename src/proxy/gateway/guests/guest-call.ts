/**
 * Admits a request at a mesh gateway from a guest: a partner that calls with client certificates and has no peering stream. The request is
 * then routed like a request of a peer (outbound/outbound-request.ts), and the sidecar of the service authorizes it by the caller in
 * X-Forwarded-Client-Cert. An HTTP/1.1 connection reuses one `GuestCall` for all its requests; HTTP/2 creates one for each request.
 */
import type { Logger } from '../../../lib/log.ts'
import { isHttp2 } from '../../../mesh/config/protocol.ts'
import type { EditableHead } from '../../../mesh/match/header-edit.ts'
import { noWebSockets, type Refused } from '../../http1/request-handler.ts'
import { xfccHeader } from '../../identity/xfcc.ts'
import { notExportedToGuest } from '../../inbound/guest-denial.ts'
import { refuseUntranslatable } from '../../outbound/any-http.ts'
import type { Admission, AdmittedHead, OutboundOptions } from '../../outbound/outbound-request.ts'
import { noRouter, type Router } from '../../outbound/router.ts'
import type { FailureLog } from '../../telemetry/failure-log.ts'
import type { RequestTallies } from '../../telemetry/metrics.ts'
import type { ReadableHead } from '../../telemetry/request-record.ts'

export interface SharedService {
  name: string
  protocol: string
  router: Router
  requests: RequestTallies
}

/** The connection of a guest. Its server name has selected the service. */
export interface GuestConnection {
  readonly serverName: string
  readonly address: string
  /** The X-Forwarded-Client-Cert element that names the caller. Empty if the client was not identified. */
  readonly xfcc: string
  readonly unrouted: RequestTallies
  readonly failures: FailureLog
  readonly logger: Logger
  /** Returns the service in the present plan, or the response that tells the guest why it is refused. */
  service(): SharedService | Refused
  /**
   * False once the service is no longer exported to the guest. If the service leaves the plan but stays exported, its in-flight requests
   * may finish.
   */
  isExported(): boolean
}

/**
 * Headers that are removed from a guest's request, because apps and proxies trust them. `_` matches too, because CGI and WSGI servers read
 * it as `-`.
 */
const trustedHeader = /^(?:x[-_](?:isthmus|envoy|forwarded)[-_]|x[-_]real[-_]ip$|forwarded$)/

/** A client with a wildcard certificate may reuse a connection for another host. This status makes it open a new one. */
const misdirected: Refused = {
  ok: false,
  status: 421,
  body: 'isthmus: the Host header differs from the TLS server name\n',
  reason: 'malformed-request',
}

export const notExported: Refused = { ok: false, status: 403, body: `isthmus: ${notExportedToGuest}\n`, reason: 'share-ended' }

export class GuestCall implements OutboundOptions, Admission {
  name = ''
  readonly entry = ''
  readonly limits = undefined
  requests: RequestTallies
  readonly admission = this
  readonly failures: FailureLog
  readonly logger: Logger
  readonly #connection: GuestConnection
  #router = noRouter
  #checkedHost = ''
  /** The port that the guest has dialled, which may be that of a load balancer. */
  #port = '443'

  constructor(connection: GuestConnection) {
    this.#connection = connection
    this.requests = connection.unrouted
    this.failures = connection.failures
    this.logger = connection.logger
  }

  router(): Router {
    return this.#router
  }

  admit(head: AdmittedHead): Refused | undefined {
    const connection = this.#connection
    this.name = ''
    this.requests = connection.unrouted
    const host = head.host ?? head.authority ?? ''
    if (host !== this.#checkedHost) {
      if (!isHost(host, connection.serverName)) return misdirected
      this.#checkedHost = host
      this.#port = /:(\d{1,5})$/.exec(host)?.[1] ?? '443'
    }
    const service = connection.service()
    if ('ok' in service) return service
    this.name = service.name
    this.requests = service.requests
    this.#router = service.router
    if (isHttp2(service.protocol) && head.upgrade?.toLowerCase() === 'websocket') return noWebSockets
    const refused = refuseUntranslatable(head)
    if (refused !== undefined) return refused
    for (const name of head.headers.filter((each, i) => i % 2 === 0 && trustedHeader.test(each))) head.remove(name)
    head.append(xfccHeader, connection.xfcc)
    head.append('x-forwarded-for', connection.address)
    head.append('x-forwarded-proto', 'https')
    head.append('x-forwarded-port', this.#port)
    return undefined
  }

  /** An app that ignores the forwarding headers redirects to `http:` or to its own port, but this host name has only one origin. */
  editResponse(head: EditableHead & ReadableHead): void {
    const location = head.get('location')
    const [, authority, rest] = (location && /^(?:https?:)?\/\/([^/?#]+)(.*)$/i.exec(location)) || []
    if (authority === undefined || this.#checkedHost === '' || !isHost(authority, this.#connection.serverName)) return
    head.remove('location')
    head.append('location', `https://${this.#checkedHost}${rest}`)
  }

  readmit(): Refused | undefined {
    return this.#connection.isExported() ? undefined : notExported
  }

  admitsUntilMs(): number {
    return Infinity
  }
}

/** True if the request's host equals the TLS server name. An empty host is accepted, because HTTP/1.0 needs no Host header. */
function isHost(authority: string, serverName: string): boolean {
  return authority === '' || authority.toLowerCase().replace(/\.?(?::\d*)?$/, '') === serverName
}
