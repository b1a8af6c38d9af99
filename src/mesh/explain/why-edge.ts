/** The part of `why` about a caller that is an ingress or API gateway: which of its listeners lead to the service. */
import { advised, isthmus } from '../../lib/text/advice.ts'
import type { EdgeCertificate, EdgeListener } from '../snapshot/edge-listener.ts'
import type { TokenExplainer, TokenReader } from '../authorization/jwt.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { isSameName, shown } from '../names/service-name.ts'
import type { PassTokens } from './edge-admission.ts'
import type { ServiceName, WhyCertificate, WhyStep } from './why-report.ts'
import { dialledName } from '../edge/sources.ts'

export interface EdgeFacts {
  /** The gateway's config entry, such as `api-gateway/edge`. */
  entry: string
  listeners: readonly EdgeListener[]
  /** Returns the certificate names that a listener refers to, but that no entry has. */
  missingCertificates(port: number): string[]
  inspect(certificate: EdgeCertificate, host: string): CertificateFit
  /** Reads the JWTs of a request. `assumingSigned` also accepts tokens whose verification keys only the gateway has. */
  tokens(request: RouteFacts): TokenExplainer & { assumingSigned: TokenReader }
  passTokens: PassTokens
}

export interface CertificateFit {
  /** How the certificate matches the host. It is `unknown` for a certificate in files, which only the gateway can read. */
  fit: 'exact' | 'wildcard' | 'unknown' | 'none'
  facts?: WhyCertificate
}

const maxShown = 10

export function explainEdge({ entry, listeners }: EdgeFacts, destination: ServiceName): WhyStep {
  const dialled = dialledName({ name: destination.service, partition: destination.partition })
  const ways = listeners.flatMap(({ port, hosts }) =>
    hosts.flatMap(({ name, rules }) =>
      rules
        .filter(({ targets }) => destination.peer === '' && targets.some(({ service }) => isSameName(service, dialled)))
        .map(({ entry: rule, match: { path } }) => `port ${port}, host ${name}${path.value && `, ${path.match} ${path.value}`} [${rule}]`),
    ),
  )
  if (ways.length > 0) {
    const text = `the gateway leads clients to ${shown(destination)}; the following steps take the request as it leaves the gateway's own rules; ask with a URL to include them`
    return { step: 'upstream', state: 'ok', text, details: ways.slice(0, maxShown) }
  }
  const next =
    destination.peer === ''
      ? advised`name it in ${entry} or in one of its routes, and give it the protocol of the listener; ${isthmus`config read`} shows the Status of a route`
      : 'a gateway reaches a peer by a name of this cluster whose service-resolver redirects there: ask with that name'
  const text = `no listener of the gateway leads to ${shown(destination)}; the following steps assume one`
  return { step: 'upstream', state: 'failed', code: 'upstream-missing', text, next }
}
