/**
 * The command operators of access log formats: Envoy's, and `ISTHMUS_...` for facts specific to this mesh. Undefined or empty means no
 * value.
 */
import { addressParts, type CallFacts, type RequestFacts } from './request-facts.ts'
import { hidden, holdsUrl, withoutUrlSecrets, type Secrets } from './secrets.ts'
import { defaultTimeFormat, timeFormatter } from './time-format.ts'
import { failureReasons, type ResponseFlag } from '../failures/failure-reasons.ts'
import { defaultPartition } from '../names/partition-name.ts'

export type Value = string | number | undefined

/** A `shared` operator is evaluated once for all requests with the same `CallFacts`; a `RequestOperator` is evaluated for each request. */
export type Operator = { shared: (call: CallFacts) => Value } | RequestOperator

export interface RequestOperator {
  read: (request: RequestFacts) => Value
  /** Converts the number that `read` returned. It runs later, when the line is formatted. */
  format?: (value: number) => string
}

export interface OperatorContext {
  secrets: Secrets
  hostname: string
}

const flagOf = (reason: string): ResponseFlag => failureReasons.get(reason)?.call?.flag ?? '-'

/** Envoy's `%RESPONSE_CODE_DETAILS%` for each response flag. */
const details: Partial<Record<ResponseFlag, string>> = {
  NR: 'route_not_found',
  UH: 'no_healthy_upstream',
  UF: 'upstream_reset_before_response_started{connection_failure}',
  UO: 'upstream_reset_before_response_started{overflow}',
  UT: 'response_timeout',
  DC: 'downstream_remote_disconnect',
}

const grpcNames = `OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists PermissionDenied ResourceExhausted
  FailedPrecondition Aborted OutOfRange Unimplemented Internal Unavailable DataLoss Unauthenticated`.split(/\s+/)

function detailsOf({ isForwarded, decision, intention, reason }: CallFacts): string {
  if (isForwarded) return 'via_upstream'
  if (decision === 'deny') return `rbac_access_denied_matched_policy[${intention.replaceAll(' ', '_') || 'none'}]`
  return details[flagOf(reason)] ?? reason.replaceAll('-', '_')
}

function grpcStatusAs({ grpcStatus }: CallFacts, form: string): Value {
  const name = grpcNames[grpcStatus]
  if (name === undefined || form === 'NUMBER') return grpcStatus < 0 ? undefined : grpcStatus
  return form === 'SNAKE_STRING'
    ? name
        .replace('Canceled', 'Cancelled')
        .replace(/([a-z])([A-Z])/g, '$1_$2')
        .toUpperCase()
    : name
}

const ofCall: Readonly<Record<string, (call: CallFacts, argument: string) => Value>> = {
  PROTOCOL: call => call.protocol,
  RESPONSE_CODE: call => call.status,
  RESPONSE_FLAGS: call => (call.decision === 'deny' ? '-' : flagOf(call.reason)),
  RESPONSE_CODE_DETAILS: call => call.protocol && detailsOf(call),
  CONNECTION_TERMINATION_DETAILS: call => (call.protocol === '' && call.reason !== '' ? detailsOf(call) : undefined),
  GRPC_STATUS: grpcStatusAs,
  GRPC_STATUS_NUMBER: call => grpcStatusAs(call, 'NUMBER'),
  ROUTE_NAME: call => call.route,
  UPSTREAM_HOST: call => call.endpoint,
  UPSTREAM_REMOTE_ADDRESS: call => call.endpoint,
  UPSTREAM_CLUSTER: call => call.cluster,
  // Common formats use this operator, but it has no value: requests share upstream connections, so the address would identify no request.
  UPSTREAM_LOCAL_ADDRESS: () => undefined,
  UPSTREAM_TRANSPORT_FAILURE_REASON: call => (flagOf(call.reason) === 'UF' && call.decision !== 'deny' ? call.detail : undefined),
  DOWNSTREAM_LOCAL_ADDRESS: call => call.localAddress,
  DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT: call => addressParts(call.localAddress)[0],
  DOWNSTREAM_LOCAL_PORT: call => addressParts(call.localAddress)[1],
  DOWNSTREAM_PEER_URI_SAN: call => call.peerUri,
  DOWNSTREAM_LOCAL_URI_SAN: call => call.peerUri && call.localUri,
  REQUESTED_SERVER_NAME: call => call.serverName,
  ISTHMUS_DOOR: call => call.door,
  ISTHMUS_PARTITION: call => call.partition ?? defaultPartition,
  ISTHMUS_CALLER: call => call.caller,
  ISTHMUS_DESTINATION: call => call.destination,
  ISTHMUS_TARGET: call => call.target,
  ISTHMUS_DECISION: call => call.decision,
  ISTHMUS_INTENTION: call => call.intention,
  ISTHMUS_REASON: call => call.reason,
  ISTHMUS_DETAIL: call => call.detail,
}

const responseDuration = ({ responseMs }: RequestFacts) => (responseMs < 0 ? undefined : Math.floor(responseMs))

const ofRequest: Readonly<Record<string, (request: RequestFacts) => Value>> = {
  BYTES_RECEIVED: request => request.requestBytes,
  BYTES_SENT: request => request.responseBytes,
  DURATION: request => Math.floor(request.durationMs),
  RESPONSE_DURATION: responseDuration,
  RESPONSE_TX_DURATION: ({ responseMs, durationMs }) => (responseMs < 0 ? undefined : Math.max(0, Math.floor(durationMs - responseMs))),
  DOWNSTREAM_REMOTE_ADDRESS: request => request.remoteAddress,
  DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT: request => addressParts(request.remoteAddress)[0],
  DOWNSTREAM_REMOTE_PORT: request => addressParts(request.remoteAddress)[1],
  TRACE_ID: request => request.traceId,
}

/** Returns undefined for an unsupported operator. */
export function operatorOf(given: string, argument: string, { secrets, hostname }: OperatorContext): Operator | undefined {
  const name = given.replace('_DIRECT_', '_')
  if (Object.hasOwn(ofCall, name)) return { shared: call => ofCall[name]!(call, argument) }
  if (Object.hasOwn(ofRequest, name)) return { read: ofRequest[name]! }
  switch (name) {
    case 'HOSTNAME':
      return { shared: () => hostname }
    case 'START_TIME':
      return { read: request => request.startMs, format: timeFormatter(argument || defaultTimeFormat) }
    case 'QUERY_PARAM':
      return { read: guarded(argument, secrets, request => request.queryParameter(argument)) }
    case 'REQ':
      if (argument.toLowerCase() === ':method') return { shared: call => call.method }
      return { read: firstOf(argument, header => requestHeader(header, secrets)) }
    case 'REQ_WITHOUT_QUERY': {
      const read = firstOf(argument, header => requestHeader(header, secrets))
      return { read: request => read(request)?.split('?', 1)[0] }
    }
    case 'RESP':
      if (argument.toLowerCase() === ':status') return { shared: call => String(call.status) }
      return { read: firstOf(argument, header => responseHeader(header, secrets)) }
    default:
      return undefined
  }
}

type ReadText = (request: RequestFacts) => string | undefined

/** Implements Envoy's `A?B` syntax: use the header A, or the header B if A is absent. */
function firstOf(argument: string, reader: (header: string) => ReadText): ReadText {
  const [first, second] = argument.toLowerCase().split('?', 2).map(reader) as [ReadText, ReadText?]
  return second === undefined ? first : request => first(request) ?? second(request)
}

function requestHeader(name: string, secrets: Secrets): ReadText {
  // Log the real path and never the header of this name, or a caller could forge the path in the log.
  if (name === 'x-envoy-original-path') return request => request.path
  if (name === ':path') return request => request.forwardedPath
  if (name === ':authority' || name === 'host') return request => request.authority
  if (name === ':scheme') return request => request.path && 'http'
  return guarded(name, secrets, request => request.requestHeader(name))
}

function responseHeader(name: string, secrets: Secrets): ReadText {
  if (name === 'x-envoy-upstream-service-time') return request => responseDuration(request)?.toString()
  return guarded(name, secrets, request => request.responseHeader(name))
}

function guarded(name: string, secrets: Secrets, read: ReadText): ReadText {
  if (secrets.has(name)) return request => read(request) && hidden
  return holdsUrl(name) ? request => withoutUrlSecrets(read(request) ?? '') : read
}
