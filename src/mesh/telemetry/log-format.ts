/** Parses `TextFormat` and `JSONFormat` of `AccessLogs` into literal text and operators: `%NAME%`, `%NAME(ARGUMENT)%`, `%NAME(ARGUMENT):LENGTH%`. */
import { MeshError, messageOf } from '../../lib/errors.ts'
import { escaped } from '../../lib/text/escaped-text.ts'
import { operatorOf } from './log-operators.ts'
import { Secrets } from './secrets.ts'

export const formatLimits = { length: 16_384, operators: 128, depth: 8, valueLength: 2048 } as const

export interface Placeholder {
  name: string
  argument: string
  maxLength: number
  /** True if the operator is a whole JSON value, and is written as a number, a quoted string or null. */
  isTyped: boolean
}
export type FormatPart = string | Placeholder

export interface FormatSettings {
  jsonFormat?: string | undefined
  textFormat?: string | undefined
  /** The proxy's partition, unless that is `default`. If it is set, the default format includes the field `partition`. */
  partition?: string | undefined
}

/** The fields of the default JSON format: those that log pipelines for Consul expect, and some in the vocabulary of `isthmus why`. */
const defaultMembers = {
  start_time: 'START_TIME',
  door: 'ISTHMUS_DOOR',
  caller: 'ISTHMUS_CALLER',
  destination: 'ISTHMUS_DESTINATION',
  method: 'REQ(:METHOD)',
  path: 'REQ(X-ENVOY-ORIGINAL-PATH)',
  response_code: 'RESPONSE_CODE',
  grpc_status: 'GRPC_STATUS_NUMBER',
  reason: 'ISTHMUS_REASON',
  intention: 'ISTHMUS_INTENTION',
  authority: 'REQ(:AUTHORITY)',
  request_id: 'REQ(X-REQUEST-ID)',
  user_agent: 'REQ(USER-AGENT)',
  x_forwarded_for: 'REQ(X-FORWARDED-FOR)',
  upstream_service_time: 'RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)',
}
/** Further default fields, whose operator is the field's name in upper case. */
const namedMembers = `duration bytes_received bytes_sent trace_id protocol response_flags response_code_details route_name upstream_host
  upstream_cluster upstream_local_address upstream_transport_failure_reason downstream_local_address downstream_remote_address
  requested_server_name connection_termination_details`.split(/\s+/)

/** The parts of one line, with its line break. Throws for a format that cannot be used. */
export function parseFormat({ jsonFormat = '', textFormat = '', partition }: FormatSettings): FormatPart[] {
  if (jsonFormat.length + textFormat.length > formatLimits.length) throw invalid(`it is longer than ${formatLimits.length} characters`)
  const parts = textFormat === '' ? jsonParts(objectOf(jsonFormat, partition !== undefined), 0) : textParts(textFormat.replace(/\n$/, ''))
  if (placeholdersOf(parts).length > formatLimits.operators) throw invalid(`it has more than ${formatLimits.operators} operators`)
  return [...parts, '\n']
}

/** Returns warnings for the author of a log format. */
export function formatNotes(settings: FormatSettings): string[] {
  const member = `AccessLogs.${settings.textFormat ? 'TextFormat' : 'JSONFormat'}`
  const context = { secrets: new Secrets(), hostname: '' }
  try {
    const unserved = placeholdersOf(parseFormat(settings)).filter(({ name, argument }) => !operatorOf(name, argument, context))
    const names = [...new Set(unserved.map(({ name }) => `%${name}%`))].slice(0, 8).join(', ')
    return names === '' ? [] : [`${member} has operators without a value here: ${names}; docs/access-logs.md lists those that have one`]
  } catch (error) {
    return [`${member} is replaced by the default format: ${messageOf(error)}`]
  }
}

const invalid = (text: string) => new MeshError('invalid', text)
const placeholdersOf = (parts: readonly FormatPart[]) => parts.filter(part => typeof part !== 'string')

function objectOf(jsonFormat: string, hasPartition: boolean): object {
  if (jsonFormat === '') {
    const members = [...Object.entries(defaultMembers), ...namedMembers.map(name => [name, name.toUpperCase()] as const)]
    if (hasPartition) members.push(['partition', 'ISTHMUS_PARTITION'])
    return Object.fromEntries(members.map(([name, operator]) => [name, `%${operator}%`]))
  }
  try {
    const value: unknown = JSON.parse(jsonFormat)
    if (typeof value === 'object' && value !== null && !Array.isArray(value)) return value
  } catch {
    // Fall through to the error below.
  }
  throw invalid('write a JSON object, such as {"status": "%RESPONSE_CODE%"}')
}

function textParts(text: string): FormatPart[] {
  const token = /([^%]+)|%%|%([A-Z][A-Z0-9_]{0,63})(?:\(([^)]*)\))?(?::(\d{1,9}))?%/y
  const parts: FormatPart[] = []
  for (let at = 0; at < text.length; at = token.lastIndex) {
    const found = token.exec(text)
    if (found === null) throw invalid(`the % at character ${at + 1} does not start an operator; write %NAME%, or %% for a percent sign`)
    const [, literal = '%', name, argument = '', length] = found
    const maxLength = Math.min(Number(length) || Infinity, formatLimits.valueLength)
    parts.push(name === undefined ? literal : { name, argument, maxLength, isTyped: false })
  }
  return parts
}

function jsonParts(value: unknown, depth: number): FormatPart[] {
  if (depth > formatLimits.depth) throw invalid(`it is nested deeper than ${formatLimits.depth} levels`)
  if (typeof value === 'string') {
    const parts = textParts(value)
    if (parts.length === 1 && typeof parts[0] === 'object') return [{ ...parts[0], isTyped: true }]
    return ['"', ...parts.map(part => (typeof part === 'string' ? escaped(part) : part)), '"']
  }
  if (typeof value !== 'object' || value === null) return [JSON.stringify(value)]
  const isList = Array.isArray(value)
  const members = Object.entries(value).flatMap(([name, member], i) => [
    `${i === 0 ? '' : ','}${isList ? '' : `"${escaped(name)}":`}`,
    ...jsonParts(member, depth + 1),
  ])
  return isList ? ['[', ...members, ']'] : ['{', ...members, '}']
}
