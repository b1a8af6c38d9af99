/** Checks the config entries of gateways and routes, with Consul's texts where it has the same rule. */
import { isAlike, matchOf } from '../edge/api-gateway.ts'
import { routeMatchOf } from '../edge/edge-routes.ts'
import { opensslCipher, tlsVersion, versionProblem } from '../config/tls-settings.ts'
import { RouteTable } from '../routing/route-table.ts'
import {
  redirectMeta,
  type ApiGateway,
  type FileSystemCertificate,
  type HttpRoute,
  type IngressGateway,
  type InlineCertificate,
  type TcpRoute,
} from '../config/gateway-entry.ts'
import { retryProblem } from './routing-entry-check.ts'
import { terminatingProblems, type TerminatingGateway } from '../config/terminating-entry.ts'
import { backendsOf } from '../edge/binding.ts'
import { dialledName } from '../edge/sources.ts'
import { partitionProblem } from '../config/entry-partition.ts'
import { newerFeatureProblems } from '../config/newer-features.ts'

type Checked = IngressGateway | TerminatingGateway | ApiGateway | HttpRoute | TcpRoute | InlineCertificate | FileSystemCertificate

export function checkGatewayEntry(entry: Checked): string | undefined {
  if (entry.name === '') return 'Name is required'
  switch (entry.kind) {
    case 'ingress-gateway':
      return first(ingressProblems(entry))
    case 'terminating-gateway':
      return first(terminatingProblems(entry))
    case 'api-gateway':
      return first(apiGatewayProblems(entry))
    case 'inline-certificate':
      return certificateProblem(entry)
    case 'file-system-certificate':
      return entry.certificate && entry.privateKey ? undefined : 'Certificate and PrivateKey are required: the paths of two PEM files'
    case 'http-route':
    case 'tcp-route':
      return first(routeProblems(entry))
  }
}

function first(problems: Iterable<string>): string | undefined {
  for (const problem of problems) return problem
  return undefined
}

const noProviders = 'JWT has no Providers, so it would have no effect: name one, or leave JWT out'
const ingressProtocols = new Set(['tcp', 'http', 'http2', 'grpc'])

function* ingressProblems({ listeners, tls, defaults }: IngressGateway): Iterable<string> {
  yield* newerFeatureProblems('Defaults.PassiveHealthCheck', defaults?.passiveHealthCheck)
  for (const each of [tls, ...(listeners ?? []).map(listener => listener.tls)])
    yield* tlsProblems(each?.tlsMinVersion, each?.tlsMaxVersion, each?.cipherSuites)
  const ports = new Set<number>()
  for (const { port, protocol, services } of listeners ?? []) {
    const at = `(listener on port ${port})`
    if (ports.has(port)) yield `port ${port} declared on two listeners`
    ports.add(port)
    for (const each of services) yield* newerFeatureProblems('Listeners.Services.PassiveHealthCheck', each.passiveHealthCheck)
    if (!ingressProtocols.has(protocol)) {
      yield `protocol must be 'tcp', 'http', 'http2', or 'grpc'. '${protocol}' is an unsupported protocol`
    }
    if (services.length === 0) yield `No service declared for listener with port ${port}`
    if (protocol === 'tcp' && services.length > 1) {
      yield `Multiple services per listener are only supported for L7 protocols, 'http', 'grpc' and 'http2' ${at}`
    }
    const names = new Set<string>()
    const declared = new Set<string>()
    for (const { name, hosts, partition } of services) {
      const problem = partitionProblem(partition)
      if (problem !== undefined) yield `${problem} ${at}`
      if (name === '*' && partition) yield `A wildcard stands for the services of this partition; name each service of ${partition} ${at}`
      if (protocol === 'tcp' && name === '*') yield `Wildcard service name is only valid for protocol = 'http' ${at}`
      if (protocol === 'tcp' && hosts?.length) yield `Associating hosts to a service is not supported for the tcp protocol ${at}`
      if (name === '') yield `Service name cannot be blank ${at}`
      if (name === '*' && hosts?.length) yield `Associating hosts to a wildcard service is not supported ${at}`
      // Without Hosts, services of the same name in two partitions would get the same host.
      const key = hosts?.length ? dialledName({ name, partition }) : name
      if (names.has(key)) yield `Service ${name} cannot be added multiple times ${at}`
      names.add(key)
      for (const host of hosts ?? []) {
        if (declared.has(host)) yield `Hosts must be unique within a specific listener ${at}`
        declared.add(host)
      }
    }
  }
}

function* apiGatewayProblems({ listeners, meta }: ApiGateway): Iterable<string> {
  if (listeners.length === 0) yield 'api gateway must have at least one listener'
  const names = new Set<string>()
  const redirect = meta?.[redirectMeta]
  if (redirect && !(/^[1-9]\d*$/.test(redirect) && Number(redirect) <= 65535))
    yield `Meta.${redirectMeta} must be the port at which clients reach HTTPS, such as "443"`
  for (const listener of listeners) {
    const { name, port, protocol, tls } = listener
    yield* tlsProblems(tls.minVersion, tls.maxVersion, tls.cipherSuites)
    if (listeners.some(other => other.port === port && !isAlike(other, listener)))
      yield `listeners on port ${port} differ in their protocol, or only some have certificates; give them different ports`
    if (names.has(name)) yield `found multiple listeners with the name ${JSON.stringify(name)}`
    names.add(name)
    if (protocol !== '' && protocol !== 'http' && protocol !== 'tcp') yield `unsupported listener protocol: ${JSON.stringify(protocol)}`
    if (protocol === 'tcp' && [listener.default, listener.override].some(each => each?.jwt?.providers.length))
      yield `the listener ${JSON.stringify(name)} requires a JWT, which needs the protocol http`
    if ([listener.default, listener.override].some(each => each?.jwt?.providers.length === 0))
      yield `listener ${JSON.stringify(name)}, ${noProviders}`
    if (port < 1 || port > 65535) yield `listener port ${port} not in the range 1-65535`
  }
}

function* tlsProblems(min = '', max = '', ciphers: readonly string[] | null = null): Iterable<string> {
  yield* [min, max].flatMap(each => versionProblem(each) ?? [])
  if (tlsVersion(min, 'TLSv1.2') > tlsVersion(max, 'TLSv1.3') || /^TLSv1_[01]$/.test(max))
    yield `no version of TLS is left with the maximum ${max}: gateways speak 1.2 and 1.3`
  for (const name of ciphers ?? []) if (opensslCipher(name) === undefined) yield `no matching TLS cipher suite found for ${name}`
}

function* routeProblems(route: HttpRoute | TcpRoute): Iterable<string> {
  for (const { kind } of route.parents ?? [])
    if (kind !== '' && kind !== 'api-gateway') yield `unsupported parent kind: ${JSON.stringify(kind)}, must be 'api-gateway'`
  for (const { partition } of backendsOf(route)) yield* [partitionProblem(partition) ?? []].flat()
  if (route.kind === 'tcp-route') {
    if ((route.services?.length ?? 0) > 1) yield 'tcp-route currently only supports one service'
    return
  }
  for (const host of route.hostnames ?? [])
    if (host.includes('*'))
      yield `host ${JSON.stringify(host)} must not be a wildcard; write it as the Hostname of the gateway's listener, and leave out Hostnames here`
  for (const [i, { matches, filters, services }] of (route.rules ?? []).entries()) {
    if (filters.jwt?.providers.length === 0) yield `Rule[${i}], ${noProviders}`
    if (services.some(each => each.filters.jwt?.providers.length))
      yield `Rule[${i}], JWT belongs in the Filters of the rule, not of a service`
    for (const { retryFilter = {} } of [filters, ...services.map(each => each.filters)]) {
      const problem = retryProblem(retryFilter)
      if (problem !== undefined) yield `Rule[${i}], RetryFilter ${problem}`
    }
    for (const [j, given] of matches.entries()) {
      const at = `Rule[${i}], Match[${j}]`
      for (const each of given.headers ?? []) yield* newerFeatureProblems(`Rules[${i}].Matches[${j}].Headers`, each)
      const match = matchOf(given)
      if (match === undefined) {
        yield `${at}, match type should be one of exact, prefix or regex for a path, and also suffix or present for a header`
        continue
      }
      if (match.path.match !== 'regex' && !match.path.value.startsWith('/'))
        yield `${at}, Path, ${match.path.match} type match doesn't start with '/': ${JSON.stringify(match.path.value)}`
      const problems: string[] = []
      void new RouteTable([routeMatchOf(match)], problems)
      if (problems.length > 0)
        yield `${at}, a regular expression is invalid, or a header or query parameter has no Name, no Value or a match type that it cannot have`
    }
  }
}

function certificateProblem({ certificate, privateKey }: InlineCertificate): string | undefined {
  if (!/-----BEGIN [A-Z ]*PRIVATE KEY-----[\s\S]+-----END [A-Z ]*PRIVATE KEY-----/.test(privateKey))
    return 'failed to parse private key PEM'
  if (!/-----BEGIN CERTIFICATE-----[\s\S]+-----END CERTIFICATE-----/.test(certificate)) return 'failed to parse certificate PEM'
  return undefined
}
