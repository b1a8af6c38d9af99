/**
 * The access logs of an Envoy. Envoy cannot redact a value, so each format operator that could print a credential is replaced, by the rules
 * of telemetry/secrets.ts. Query strings are left out entirely.
 */
import type { Plan } from '../plan/plan.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { hidden, holdsUrl, Secrets } from '../telemetry/secrets.ts'
import { extension, type Json } from './forms.ts'

/** The names that must be redacted for each sidecar. They depend on its JWT providers. */
const secretsOf = new WeakMap<Self, Secrets>()

/**
 * Records which names must be redacted for this plan; call it before `logsOf`. Returns true if the names have changed, so that log
 * configurations that were generated earlier for the same `self` are outdated.
 */
export function noteSecrets(plan: Plan): boolean {
  if (plan.kind !== 'sidecar' || plan.self.accessLogs === undefined) return false
  const [before, secrets] = [secretsOf.get(plan.self), new Secrets(plan.jwtProviders.values())]
  secretsOf.set(plan.self, secrets)
  for (const each of plan.linked.values()) noteSecrets(each.plan)
  return before !== undefined && before.names.join() !== secrets.names.join()
}

/** Access logs of a listener, for connections that match no filter chain. */
export function refusalLogs(self: Self): Json[] {
  if (self.accessLogs?.disableListenerLogs) return []
  return logsOf(self).map(each => Object.assign(each, { filter: { response_flag_filter: { flags: ['NR'] } } }))
}

export function logsOf(self: Self): Json[] {
  if (self.accessLogs === undefined) return []
  const { type, path, jsonFormat, textFormat } = self.accessLogs
  const secrets = secretsOf.get(self) ?? new Secrets()
  // Redact after parsing, because JSON can spell an operator with escapes.
  const redacting = (_: string, value: unknown) => (typeof value === 'string' ? redacted(value, secrets) : value)
  const format = textFormat
    ? { text_format_source: { inline_string: `${redacted(textFormat, secrets).replace(/\n$/, '')}\n` } }
    : { json_format: JSON.parse(jsonFormat || JSON.stringify(defaultLogFormat), redacting) as unknown }
  const formatters = [extension('envoy.formatter.req_without_query', 'formatter.req_without_query.v3.ReqWithoutQuery')]
  const log_format = { ...format, formatters }
  if (type === 'file') return [extension('envoy.access_loggers.file', 'access_loggers.file.v3.FileAccessLog', { path, log_format })]
  const stream = type === 'stderr' ? 'Stderr' : 'Stdout'
  return [extension(`envoy.access_loggers.${stream.toLowerCase()}`, `access_loggers.stream.v3.${stream}AccessLog`, { log_format })]
}

/**
 * Replaces the operators of a log format that could print a secret. A `%` that starts no operator is doubled, so that Envoy finds no
 * operator that was not checked here.
 */
export function redacted(format: string, secrets: Secrets): string {
  return format.replace(/%%|%([A-Z0-9_]+)(?:\(([^)]*)\))?(:\d+)?%|%/g, (operator, name?: string, argument = '', length = '') => {
    if (name === undefined) return '%%'
    const names = (argument as string).toLowerCase().split('?')
    if (/^(?:REQ|REQ_WITHOUT_QUERY|RESP|TRAILER|QUERY_PARAM|REQUEST_HEADER|RESPONSE_HEADER|RESPONSE_TRAILER)$/.test(name)) {
      if (names.some(each => secrets.has(each))) return hidden
      if (name === 'QUERY_PARAM' || !names.some(holdsUrl)) return operator
      return name.startsWith('REQ') ? `%REQ_WITHOUT_QUERY(${argument})${length}%` : hidden
    }
    if (name === 'PATH') return `%REQ_WITHOUT_QUERY(X-ENVOY-ORIGINAL-PATH?:PATH)${length}%`
    // Envoy refuses a listener with an operator that it does not know.
    if (/^ISTHMUS_|^TRACE_ID$/.test(name)) return '-'
    // Other operators with an argument can read the environment, metadata with JWT claims, or any expression.
    const isHarmless = argument === '' ? !/QUERY|METADATA/.test(name) : /TIME|DURATION|_V_(?:START|END)$|^GRPC_STATUS$|ADDRESS/.test(name)
    return isHarmless ? operator : '-'
  })
}

const operators =
  `start_time duration bytes_received bytes_sent protocol response_code response_flags response_code_details route_name upstream_host
  upstream_cluster upstream_local_address upstream_transport_failure_reason downstream_local_address downstream_remote_address requested_server_name
  connection_termination_details`.split(/\s+/)

export const defaultLogFormat = {
  ...Object.fromEntries(operators.map(name => [name, `%${name.toUpperCase()}%`])),
  method: '%REQ(:METHOD)%',
  path: '%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%',
  authority: '%REQ(:AUTHORITY)%',
  request_id: '%REQ(X-REQUEST-ID)%',
  user_agent: '%REQ(USER-AGENT)%',
  x_forwarded_for: '%REQ(X-FORWARDED-FOR)%',
  upstream_service_time: '%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%',
}
