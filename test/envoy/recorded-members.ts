// Flattens the resources of an Envoy into members, each a path and a value. Two ways to write the same configuration give the same members.
import { X509Certificate } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { plainPath } from '../../src/mesh/envoy/path-forms.ts'
import { connectionLogin } from '../../src/mesh/envoy/routes.ts'
import { nameOf, type Resources } from './recorded-client.ts'
import { decisionsOf, type Request } from './recorded-decisions.ts'

export type Members = Map<string, string>

/** Applies `change` to each object, the inner ones first. */
function rewritten(value: any, change: (object: any) => any): any {
  if (Array.isArray(value)) return value.map(each => rewritten(each, change))
  if (typeof value !== 'object') return value
  return change(Object.fromEntries(Object.entries(value).map(([key, each]) => [key, rewritten(each, change)])))
}

/** Reduces ours as the recordings are: no keys, a certificate is its URI, and a trust domain is named after its datacenter. */
export function reduced(resources: Resources, trustDomains: Record<string, string>): Resources {
  const urisIn = (pems: string) =>
    pems.match(/-----BEGIN[^]*?END CERTIFICATE-----/g)!.map(pem => /URI:([^,]+)/.exec(new X509Certificate(pem).subjectAltName!)![1])
  const bare = rewritten(resources, object => {
    delete object.private_key
    if (object.certificate_chain) object.certificate_chain = { inline_string: urisIn(object.certificate_chain.inline_string)[0] }
    for (const key of ['trusted_ca', 'trust_bundle'])
      if (object[key]) object[key] = { inline_string: [...new Set(urisIn(object[key].inline_string))].join(' ') }
    return object
  })
  let text = JSON.stringify(bare)
  for (const [datacenter, domain] of Object.entries(trustDomains)) text = text.replaceAll(domain.replace('.consul', ''), datacenter)
  return JSON.parse(text) as Resources
}

/** Each key is replaced by the members that its function returns. */
type Replacements = Record<string, (value: any) => object>

/** Older names of members, which Consul uses. */
const spellings: Replacements = {
  google_re2: () => ({}),
  total_weight: () => ({}),
  exact_match: exact => ({ string_match: { exact } }),
  prefix_match: prefix => ({ string_match: { prefix } }),
  suffix_match: suffix => ({ string_match: { suffix } }),
  safe_regex_match: safe_regex => ({ string_match: { safe_regex } }),
  append: append => (append ? {} : { append_action: 'OVERWRITE_IF_EXISTS_OR_ADD' }),
  match_subject_alt_names: all => ({ match_typed_subject_alt_names: all.map((matcher: object) => ({ san_type: 'URI', matcher })) }),
  inline_bytes: bytes => ({ inline_string: Buffer.from(bytes, 'base64').toString() }),
}

/** Puts what comes by RDS and SDS where it is named. */
function references(resources: Resources): Replacements {
  const find = (type: string, name: string) => resources.find(each => each[0] === type && nameOf(each[1]) === name)![1]
  return {
    rds: ({ route_config_name }) => ({ route_config: find('routes', route_config_name) }),
    tls_certificate_sds_secret_configs: all => ({ tls_certificates: all.map(({ name }: any) => find('secret', name).tls_certificate) }),
    validation_context_sds_secret_config: ({ name }) => ({ validation_context: find('secret', name).validation_context }),
    combined_validation_context: both => ({ validation_context: { ...both.default_validation_context, ...both.validation_context } }),
  }
}

function replaced(value: any, replacements: Replacements): any {
  const members = ([key, each]: [string, unknown]) => (Object.hasOwn(replacements, key) ? replacements[key]!(each) : { [key]: each })
  return rewritten(value, object => Object.assign({}, ...Object.entries(object).map(members)))
}

/** Members that say what Envoy does without them, by the end of their path. */
const defaults: [RegExp, string][] = [
  [/\.(?:circuit_breakers|tls_params)$/, '{}'],
  [/\.http_connection_manager\]\.http2_protocol_options$/, '{}'],
  [/\.route\.timeout$/, '15s'],
  [/^cluster\[[^\]]*\]\.connect_timeout$/, '5s'],
  [/\.tls_minimum_protocol_version$/, 'TLSv1_2'],
  [/^listener.*\.tls_maximum_protocol_version$/, 'TLSv1_3'],
]

const filterName = ({ name }: any) => name?.replace(/^envoy\.filters\./, '')
/** Lists whose elements are told apart by a key. The order of filters is a member of its own. */
const keys: Record<string, (element: any) => string> = {
  // Virtual addresses depend on the order of registrations, so those chains go by their upstream.
  filter_chains: ({ filter_chain_match: match, name, filters }) =>
    match?.server_names?.join() ?? ((match?.prefix_ranges ?? name) ? (filters?.[0].typed_config.stat_prefix ?? name) : ''),
  filters: filterName,
  http_filters: filterName,
  listener_filters: filterName,
  trust_domains: ({ name }) => name,
  match_typed_subject_alt_names: ({ matcher }) => matcher.safe_regex?.regex ?? Object.values(matcher).join(),
}

function flatten(path: string, value: any, into: Members): void {
  const list = path.slice(path.lastIndexOf('.') + 1)
  if (typeof value !== 'object' || (Array.isArray(value) && typeof value[0] !== 'object')) into.set(path, String(value))
  else if (Array.isArray(value)) {
    if (list.endsWith('filters')) into.set(path, value.map(filterName).join())
    const names = value.map((each, i) => keys[list]?.(each) ?? i)
    if (new Set(names).size < names.length) throw new Error(`two elements of ${path} have the same key`)
    value.forEach((each, i) => flatten(`${path}[${names[i]}]`, each, into))
  } else if (Object.keys(value).length === 0) into.set(path, '{}')
  else for (const [key, each] of Object.entries(value)) flatten(key === 'typed_config' ? path : `${path}.${key}`, each, into)
}

/** Leaves out the rules of RBAC, whose decisions are compared, and what only serves them or the delivery of resources. */
function essential(object: any): any {
  if (object['@type']?.endsWith('.RBAC')) delete object.rules
  if (object.virtual_hosts) delete object.name
  if (object.typed_per_filter_config) delete object.typed_per_filter_config['envoy.filters.http.rbac']
  if (object.alt_stat_name === object.name) delete object.alt_stat_name
  if (object.endpoints) object.endpoints = object.endpoints.filter((group: any) => group.lb_endpoints)
  if (object.endpoints?.length === 0) delete object.endpoints
  if (object.routes) {
    // Shortcuts for plain paths, and the copies that close the connection of a login, lead where the next route does.
    const isCopy = ({ match, route }: any, next: any) =>
      (match.safe_regex?.regex === plainPath || isDeepStrictEqual(match.headers?.[0], connectionLogin)) &&
      isDeepStrictEqual(route, next?.route)
    object.routes = object.routes.filter((each: object, i: number) => !isCopy(each, object.routes[i + 1]))
  }
  return object
}

export function membersOf(resources: Resources, requests: readonly Request[]): Members {
  const members: Members = new Map()
  const named = references(resources)
  for (const [type, given] of resources) {
    if (type !== 'cluster' && type !== 'listener') continue
    const load_assignment = given.eds_cluster_config && resources.find(each => each[1].cluster_name === given.name)![1]
    const resource = replaced(replaced(load_assignment ? { ...given, load_assignment } : given, named), spellings)
    const path = `${type}[${resource.name}]`
    flatten(path, rewritten(resource, essential), members)
    for (const chain of resource.filter_chains ?? [])
      for (const [call, decision] of decisionsOf(chain, requests))
        members.set(`${path}.filter_chains[${keys['filter_chains']!(chain)}].decision[${call}]`, decision)
  }
  return new Map([...members].filter(([path, value]) => !defaults.some(([end, usual]) => value === usual && end.test(path))))
}
