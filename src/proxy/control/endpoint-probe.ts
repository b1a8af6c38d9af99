/**
 * Tests the endpoints of a call with TLS handshakes, and finds the cause of a failure. A single handshake cannot distinguish a network
 * fault from a fault behind the gateway, so a failed handshake is compared with others that differ in size or in server name (SNI).
 */
import type { X509Certificate } from 'node:crypto'
import type { ConnectionOptions } from 'node:tls'
import { connectFault, inspectionAdvice, isNotTls, issuerOf, unlessLoopback } from '../../lib/dial/dial-fault.ts'
import { type Handshake, handshake, resetsAnyData } from '../../lib/dial/handshake.ts'
import { hostPort, isLoopbackHost } from '../../lib/net/address.ts'
import { isHttp2 } from '../../mesh/config/protocol.ts'
import type { WhyProbe } from '../../mesh/explain/why-report.ts'
import type { WhyCode } from '../../mesh/failures/failure-reasons.ts'
import { probeProtocol, probeRefusal } from '../../wire/peering/gateway-probe.ts'
import type { EndpointProbe } from '../../wire/proxies/proxy-queries.ts'
import { isAtLimit } from '../io/limit-alert.ts'
import { presentedChain } from '../identity/peer-chain.ts'
import { authenticate, dateFault, readBundle, spiffeUriOf } from '../identity/peer-identity.ts'

const limits = { handshakeMs: 5000, partialMs: 1500, endpoints: 16 } as const

type ProbeTarget = WhyProbe['targets'][number]
type Finding = Omit<EndpointProbe, 'at' | 'target'>

/** Extra ALPN names that enlarge the ClientHello to 4 KB, so that it needs full-size packets on any usual network path. */
const padding = Array.from({ length: 16 }, (_, i) => `isthmus-padding-${i}`.padEnd(250, '.'))
/** Without the post-quantum key share of newer Node versions, a ClientHello fits into a small packet. */
const small = { ecdhCurve: 'X25519:prime256v1:secp384r1' }
/** No proxy accepts this cipher, so the response is a seven-byte TLS alert, which passes even a path that drops large packets. */
const unacceptable = { ...small, maxVersion: 'TLSv1.2', ciphers: 'AES256-SHA256' } as const
const unknownName = { ...small, servername: 'probe.invalid' }

const silence = `within ${limits.handshakeMs / 1000} s`

/** Probes the endpoints concurrently. With `withLargePackets`, each address is also tested once for an MTU black hole. */
export function probeEndpoints({ targets, protocol }: WhyProbe, withLargePackets = true): Promise<EndpointProbe[]> {
  const sized = new Set<string>()
  return Promise.all(
    targets.flatMap(target =>
      target.endpoints.slice(0, limits.endpoints).map(async ({ address, port }) => {
        const probe = new Probe(target, address, port, protocol)
        const testsSize = withLargePackets && !sized.has(probe.at)
        sized.add(probe.at)
        return Object.assign({ at: probe.at, target: target.target }, await probe.run(testsSize))
      }),
    ),
  )
}

class Probe {
  readonly at: string
  readonly #target: ProbeTarget
  readonly #place: { address: string; port: number; leavesCluster: boolean | undefined }
  readonly #protocols: string[]

  constructor(target: ProbeTarget, address: string, port: number, protocol: string) {
    this.at = hostPort(address, port)
    this.#target = target
    this.#place = { address, port, leavesCluster: target.leavesCluster }
    this.#protocols = [isHttp2(protocol) ? 'h2' : 'http/1.1', probeProtocol]
  }

  async run(testsSize: boolean): Promise<Finding> {
    let first = await this.#try()
    // A Connect-native service, which terminates mTLS itself, may reject ALPN protocols that it does not know. Retry without ALPN.
    if (first.end === 'closed' && first.cause.includes('NO_APPLICATION_PROTOCOL')) first = await this.#try({ ALPNProtocols: [] })
    if (first.end === 'unconnected') return this.#unconnected(first)
    if (first.end === 'silent') return this.#afterSilence()
    if (first.end === 'closed') return this.#afterClose(first)
    const found = this.#certificate(first.chain)
    return found.code === undefined && testsSize && (await this.#dropsLargePackets()) ? this.#mtu() : found
  }

  #try(options: ConnectionOptions = {}): Promise<Handshake> {
    return handshake(
      this.#place,
      { servername: this.#target.sni, ALPNProtocols: this.#protocols, ...options },
      limits.handshakeMs,
      presentedChain,
    )
  }

  /**
   * Returns true if two large handshakes get no response while a small one does. One attempt is not enough, because a gateway may route a
   * single handshake to an instance that hangs.
   */
  async #dropsLargePackets(): Promise<boolean> {
    const large = () => this.#try({ ALPNProtocols: [...this.#protocols, ...padding] })
    if ((await large()).end !== 'silent') return false
    const [again, control] = await Promise.all([large(), this.#try(unacceptable)])
    return again.end === 'silent' && isAnswer(control)
  }

  #unconnected(attempt: Extract<Handshake, { end: 'unconnected' }>): Finding {
    const isGateway = this.#target.peer !== ''
    const { cause, proxyProblem } = attempt
    const { step, text, advice } = connectFault(attempt, this.at)
    if (isGateway && step !== 'tcp') return { code: 'gateway-unreachable', text: `cannot be reached: ${text}`, next: advice }
    const meaning =
      cause === undefined
        ? `no response ${silence}${unlessLoopback(this.at, ', so a firewall drops the packets silently, or the host is down')}`
        : cause === 'ECONNREFUSED'
          ? `${cause}, so nothing listens there${unlessLoopback(this.at, ', or a firewall answers with a reset')}`
          : cause
    return {
      code: isGateway ? 'gateway-unreachable' : 'endpoint-unreachable',
      text: `cannot be reached: ${meaning}${proxyProblem ? `; ${proxyProblem}` : ''}`,
      next: this.#checkListener,
    }
  }

  async #afterSilence(): Promise<Finding> {
    const [again, brief, unnamed] = await Promise.all([this.#try(), this.#try(unacceptable), this.#try(unknownName)])
    if (again.end === 'certificate') return this.#certificate(again.chain)
    // If the repeated full-size handshake is closed, the path MTU is not the cause. Check this first: a gateway that has given up on its
    // instances responds to the small handshake too, which alone would look like an MTU fault.
    if (again.end === 'closed') return this.#afterClose(again)
    if (brief.end === 'closed' && !brief.isReset && !probeRefusal.code.test(brief.cause)) return this.#mtu()
    if (this.#target.peer === '') return this.#refused(`nothing ${silence}`)
    if (!isAnswer(unnamed))
      return {
        code: 'packets-dropped',
        text: `accepts connections, but answers no data ${silence}: the gateway hangs${unlessLoopback(this.at, ', or a firewall drops the data silently')}`,
        next: `check the gateway at ${this.at}${unlessLoopback(this.at, ', and the firewalls and load balancers on the way')}`,
      }
    const suspects = this.#target.leavesCluster
      ? `the gateway gets no answer from the sidecars${unlessLoopback(this.at, ', or a firewall drops TLS by its server name')}`
      : `the local gateway gets no answer from ${this.#target.peer}`
    return {
      code: 'endpoint-unreachable',
      text: `answers for other server names, but not for this service ${silence}: ${suspects}`,
      next: this.#askOperator,
    }
  }

  async #afterClose({ cause, isReset }: Extract<Handshake, { end: 'closed' }>): Promise<Finding> {
    if (isAtLimit({ cause })) {
      const raise = "raise the service's MaxInboundConnections, or the share's quota"
      const next = this.#target.peer === '' ? raise : `ask the operator of ${this.#target.peer} to ${raise}`
      return { code: 'overflow', text: 'refuses new connections, because a limit is reached', next }
    }
    if (isNotTls(cause) && this.#target.leavesCluster)
      return {
        code: 'tls-intercepted',
        text: 'does not answer with TLS: a web filter or another program responds in place of the gateway',
        next: this.#exempt,
      }
    if (!isReset || !this.#target.leavesCluster || isLoopbackHost(this.#place.address))
      return this.#refused(probeRefusal.code.test(cause) ? 'refused by the gateway' : cause)
    const [unnamed, similar, resetsAll] = await Promise.all([
      this.#try(unknownName),
      this.#try({ ...small, servername: `probe.${this.#target.sni}` }),
      resetsAnyData(this.#place, limits.partialMs),
    ])
    const allowTls = `let the firewalls pass TLS to ${this.at}, with server names that end in .consul`
    if (resetsAll)
      return {
        code: 'connection-reset',
        text: 'accepts connections, but resets them at their first data: a load balancer or a forwarded port has no running gateway behind it, or a firewall resets them',
        next: `${this.#askOperator}; if its gateway runs, ${allowTls}`,
      }
    // A gateway also passes on the reset of a sidecar. Only a firewall would reset a similar name that the gateway does not serve.
    if (!isGatewayRefusal(unnamed) || isGatewayRefusal(similar)) return this.#refused(cause, ', or a firewall resets TLS connections')
    return {
      code: 'connection-reset',
      text: 'accepts connections, but a firewall on the way resets them by their TLS server name',
      next: allowTls,
    }
  }

  /**
   * Describes an endpoint that did not complete the handshake. A gateway closes the connection early if it does not serve the server name.
   */
  #refused(what: string, more = ''): Finding {
    const { peer, sni, leavesCluster } = this.#target
    if (peer === '')
      return {
        code: 'endpoint-unreachable',
        text: `does not finish a TLS handshake (${what})`,
        next: this.#checkListener,
      }
    const reasons = `(${what}): it does not serve this name, cannot reach ${leavesCluster ? 'an instance' : `${peer} or an instance there`}, or limits this cluster's connections${more}`
    return {
      code: 'wrong-sni',
      text: `closes the connection for server name ${sni} ${reasons}`,
      fault: `closes the connection ${reasons}`,
      next: this.#askOperator,
    }
  }

  #mtu(): Finding {
    return {
      code: 'path-mtu',
      text: 'answers small packets, but large ones are lost: the path has an MTU black hole',
      next: 'let ICMP "fragmentation needed" and "packet too big" pass, clamp the TCP MSS at the tunnel, or lower the MTU on both ends',
    }
  }

  #certificate(chain: X509Certificate[]): Finding {
    const [leaf] = chain
    if (leaf && this.#target.leavesCluster && spiffeUriOf(leaf) === undefined)
      return {
        code: 'tls-intercepted',
        text: `shows a certificate from ${issuerOf(leaf)}, not one of the mesh: TLS inspection or a load balancer terminates TLS on the way`,
        next: this.#exempt,
      }
    const [text, code] = checkCertificate(this.#target, chain)
    if (code === undefined) return { text }
    const mayBeInspected = code === 'wrong-identity' && this.#target.leavesCluster
    return { code, text, ...(mayBeInspected && { next: `if that issuer inspects TLS, ${this.#exempt}; otherwise ${this.#askOperator}` }) }
  }

  get #checkListener(): string {
    const proxy = this.#target.peer === '' ? 'sidecar' : 'mesh gateway'
    return `check that the ${proxy} listens on ${this.at}${unlessLoopback(this.at, ', and that firewalls let this host connect to that port')}`
  }

  get #exempt(): string {
    return inspectionAdvice(this.at)
  }

  get #askOperator(): string {
    const { peer, leavesCluster } = this.#target
    return `${leavesCluster ? '' : 'read the log of the local gateway, and '}ask the operator of ${peer} to run isthmus check`
  }
}

function isAnswer({ end }: Handshake): boolean {
  return end === 'closed' || end === 'certificate'
}

function isGatewayRefusal(attempt: Handshake): boolean {
  return attempt.end === 'closed' && probeRefusal.code.test(attempt.cause)
}

function checkCertificate({ trustDomain, rootPems, spiffeIds }: ProbeTarget, chain: X509Certificate[]): [string, WhyCode?] {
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
  if (!made.ok)
    return [
      `is ${uri}, whose certificate is not signed by a root of ${trustDomain} (${made.reason}), but by ${issuerOf(leaf)}`,
      'wrong-identity',
    ]
  if (!spiffeIds.includes(made.tlsPeer.uri)) return [`is ${uri}, which is not an expected identity`, 'wrong-identity']
  return [`is ${uri}, valid until ${until.toISOString()}`]
}
