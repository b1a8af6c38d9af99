// Decides calls as Envoy does at a filter chain with TLS: by its roots, its x-forwarded-client-cert and its RBAC. It runs no Lua, so paths must be plain, and no header may replace them.
import { RE2JS } from 're2js'

export interface Request {
  path: string
  method?: string
  headers?: Record<string, string>
  /** Of a valid JWT. */
  claims?: object
}

interface Call extends Request {
  uri: string
  metadata: object
}

const idOf = (datacenter: string, service: string) => `spiffe://${datacenter}.consul/ns/default/dc/${datacenter}/svc/${service}`
const gateway = 'spiffe://dc2.consul/gateway/mesh/dc/dc2'

/** The URI of the certificate, and the one in the header that the caller sends. */
const callers: Record<string, [uri: string, named?: string]> = {
  'dc1/web': [idOf('dc1', 'web')],
  'dc1/job': [idOf('dc1', 'job')],
  'dc2/web': [idOf('dc2', 'web')],
  'dc2/local1': [idOf('dc2', 'local1')],
  'dc3/web': [idOf('dc3', 'web')],
  'dc2/gateway for dc1/web': [gateway, idOf('dc1', 'web')],
  'dc2/gateway for dc1/job': [gateway, idOf('dc1', 'job')],
  'dc2/job posing as dc1/web': [idOf('dc2', 'job'), idOf('dc1', 'web')],
  'dc1/job posing as dc1/web': [idOf('dc1', 'job'), idOf('dc1', 'web')],
}

const compiled = new Map<string, RE2JS>()

function isText({ exact, prefix, suffix, contains, safe_regex }: any, text: unknown): boolean {
  if (typeof text !== 'string') return false
  if (contains) return text.includes(contains)
  if (safe_regex === undefined) return prefix ? text.startsWith(prefix) : suffix ? text.endsWith(suffix) : text === exact
  if (!compiled.has(safe_regex.regex)) compiled.set(safe_regex.regex, RE2JS.compile(safe_regex.regex))
  return compiled.get(safe_regex.regex)!.matches(text)
}

function isValue({ string_match, present_match, list_match, bool_match }: any, value: unknown): boolean {
  if (bool_match !== undefined) return value === bool_match
  if (list_match) return Array.isArray(value) && value.some(each => isValue(list_match.one_of, each))
  return present_match ? value !== undefined : isText(string_match, value)
}

/** Of a principal or a permission. */
function holds(rule: any, call: Call): boolean {
  const [kind, inner] = Object.entries<any>(rule)[0]!
  switch (kind) {
    case 'any':
      return true
    case 'and_ids':
    case 'and_rules':
      return (inner.ids ?? inner.rules).every((each: object) => holds(each, call))
    case 'or_ids':
    case 'or_rules':
      return (inner.ids ?? inner.rules).some((each: object) => holds(each, call))
    case 'not_id':
    case 'not_rule':
      return !holds(inner, call)
    case 'authenticated':
      return isText(inner.principal_name, call.uri)
    case 'url_path':
      return isText(inner.path, call.path)
    case 'metadata':
      return isValue(
        inner.value,
        inner.path.reduce((value: any, { key }: any) => value?.[key], call.metadata),
      )
    case 'header': {
      const value = inner.name === ':method' ? (call.method ?? 'GET') : call.headers?.[inner.name]
      const isInverted = inner.invert_match === true
      if ('present_match' in inner) return ((value !== undefined) === inner.present_match) !== isInverted
      return value !== undefined && isText(inner.string_match, value) !== isInverted
    }
    default:
      throw new Error(`no rule of RBAC is known as ${kind}`)
  }
}

function allows(rbac: any, call: Call): boolean {
  if (rbac?.rules === undefined) return true
  const any = (rules: object[]) => rules.some(each => holds(each, call))
  const isMatched = Object.values<any>(rbac.rules.policies ?? {}).some(each => any(each.principals) && any(each.permissions))
  return isMatched !== (rbac.rules.action === 'DENY')
}

function isTrusted({ trusted_ca, custom_validator_config: spiffe, match_typed_subject_alt_names: names }: any, uri: string): boolean {
  const bundles = spiffe?.typed_config.trust_domains.map((each: any) => each.trust_bundle) ?? [trusted_ca]
  const isSigned = bundles.some((each: any) => uri.startsWith(`${each.inline_string}/`))
  return isSigned && (names?.some((each: any) => isText(each.matcher, uri)) ?? true)
}

const configOf = (filters: any[], name: string) => filters.find(each => each.name === `envoy.filters.${name}`)?.typed_config

function element(uri: string, { cert, chain, subject }: Record<string, boolean>): string {
  return `By=spiffe://x;Hash=00;${cert ? 'Cert="x";' : ''}${chain ? 'Chain="x";' : ''}${subject ? 'Subject="";' : ''}URI=${uri}`
}

function allowsRequest(manager: any, request: Request, uri: string, named: string | undefined): boolean {
  const before = named && manager.forward_client_cert_details === 'APPEND_FORWARD' ? [element(named, { cert: true })] : []
  const naming = [...before, element(uri, manager.set_current_client_cert_details)].join()
  const providers = request.claims ? Object.values<any>(configOf(manager.http_filters, 'http.jwt_authn').providers) : []
  const noted = providers.flatMap(each => [
    [each.payload_in_metadata, request.claims],
    [each.header_in_metadata, { alg: 'ES256' }],
  ])
  const metadata = { ...Object.fromEntries(noted), methods: false, paths: false }
  const call = { ...request, uri, headers: { ...request.headers, 'x-forwarded-client-cert': naming }, metadata }
  const route = manager.route_config.virtual_hosts[0].routes.find(
    ({ match }: any) => isText(match, request.path) && (match.headers ?? []).every((header: object) => holds({ header }, call)),
  )
  const filter = configOf(manager.http_filters, 'http.rbac')
  return allows(filter && (route.typed_per_filter_config?.['envoy.filters.http.rbac']?.rbac ?? filter), call)
}

/** For each caller and request. Empty for a chain without TLS. */
export function* decisionsOf({ filters, transport_socket }: any, requests: readonly Request[]): Iterable<[call: string, decision: string]> {
  if (transport_socket === undefined) return
  const manager = configOf(filters, 'network.http_connection_manager')
  for (const [name, [uri, named]] of Object.entries(callers)) {
    const isConnected =
      isTrusted(transport_socket.typed_config.common_tls_context.validation_context, uri) &&
      allows(configOf(filters, 'network.rbac'), { path: '', uri, metadata: {} })
    if (manager === undefined && named === undefined) yield [name, isConnected ? 'allow' : 'deny']
    for (const request of manager ? requests : [])
      yield [`${name} ${JSON.stringify(request)}`, isConnected && allowsRequest(manager, request, uri, named) ? 'allow' : 'deny']
  }
}
