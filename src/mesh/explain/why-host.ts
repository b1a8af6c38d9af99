/**
 * The steps of `why` for a call that is addressed by URL. They check the URL's scheme, its host if an `imported-services` entry defines that
 * host, and its port if the name lists ports.
 */
import { names } from '../snapshot/snapshot.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import { hostOf, parseImportedHost } from '../plan/mesh-names.ts'
import { isHttpLike } from '../config/protocol.ts'
import { shown } from '../names/service-name.ts'
import type { Provenance, ServiceName, WhyStep } from './why-report.ts'
import type { CallerFacts } from './why-scene.ts'

export interface DialledName {
  /** The URL's host, if an `imported-services` entry defines it. */
  importedHost: string | undefined
  /** The URL's host and port, if the name lists ports. */
  hostPort?: string | undefined
  /** True if the app makes its own TLS connection. */
  isTls: boolean
  /** Returns whether a sidecar is an Envoy. */
  isEnvoy: (node: string, proxyId: string) => boolean
}

export function hostStep(
  { importedHost: host = '', hostPort, isEnvoy }: DialledName,
  to: ServiceName,
  caller: CallerFacts,
  from: Provenance[],
): WhyStep {
  const failed = (text: string, next: string): WhyStep => ({ step: 'host', state: 'failed', code: 'host-not-enforced', text, from, next })
  if (parseImportedHost(host, caller.plan.self) === undefined)
    return failed(
      `${host} belongs to a local Kubernetes Service, which wins over the imported pattern, so the call does not go to ${shown(to)}`,
      'to call the peer, import this host without {service}, or choose another domain',
    )
  if (isEnvoy(caller.node, caller.proxyId))
    return failed(
      `${caller.proxyId} is an Envoy, which serves no DNS, so ${host} is resolved outside the mesh`,
      `use a sidecar of isthmus, or list ${shown(to)} as an upstream`,
    )
  return { step: 'host', state: 'ok', text: `${hostPort ?? host} is an imported host of ${shown(to)}`, from }
}

/** The step for a name whose `service-defaults` list ports. */
export function portStep({ hostPort, isEnvoy }: DialledName, to: ServiceName, { node, proxyId }: CallerFacts): WhyStep {
  if (!isEnvoy(node, proxyId)) return { step: 'host', state: 'ok', text: `${hostPort} leads to ${shown(to)}, by its VirtualPorts` }
  const text = `${proxyId} is an Envoy, which ignores VirtualPorts, so ${hostPort} does not lead to ${shown(to)}`
  return { step: 'host', state: 'failed', code: 'host-not-enforced', text, next: `call ${hostOf(to)}, or use a sidecar of isthmus` }
}

/** A sidecar parses the requests to an HTTP service, which it cannot do inside the app's TLS. */
export function ownTlsStep(to: ServiceName, { upstreams, chains }: SidecarPlan): WhyStep[] {
  const protocol = (chains.get(names.of(to)) ?? upstreams.get(names.of(to)))?.resource.protocol
  if (protocol === undefined || !isHttpLike(protocol)) return []
  const text = `the URL asks for TLS, but the protocol of ${shown(to)} is ${protocol}, so the sidecar expects plain requests`
  const owner = to.peer ? `the operator of ${to.peer} must set` : 'set'
  const next = `call it with http://, because the mesh adds TLS; if the app itself serves TLS, ${owner} Protocol = "tcp" in its service-defaults`
  return [{ step: 'protocol', state: 'failed', code: 'protocol-mismatch', text, next }]
}
