/**
 * Features that Consul added after 1.16 and that isthmus lacks. Their fields are ignored while empty, because the Go client sends some of
 * them. A field with a value is refused, with an error that names the feature.
 */
import type { DecodeIssue } from '../../lib/shape.ts'
import { isDefaultNamespace } from '../names/partition-name.ts'

/** A pattern for the field's path (in lower case, without indexes and underscores), the name of the feature, and the alternative. */
type Feature = readonly [member: RegExp, name: string, instead?: string]

const features: readonly Feature[] = [
  [
    /^(?:services?\.)?(?:connect\.sidecarservice\.)?ports$|\.(?:localserviceports|destinationport)$/,
    'multi-port services',
    'register one service for each port',
  ],
  [/^(?:services?\.)?ai$/, 'AI service roles'],
  [/^(?:listeners\.)?maxrequestheaderskb$/, 'custom header size limits'],
  [/(?:^|\.filters\.)extauthz$/, 'external authorization filters', 'require a JWT'],
  [/\.filters\.extproc$/, 'external processing filters'],
  [/\.matches\.headers\.invert$/, 'inverted header matches in an http-route', 'use Invert in a service-router'],
  [
    /\.passivehealthcheck\.(?:consecutive5xx|(?:enforcing)?consecutivegatewayfailure)$/,
    'ejection thresholds by kind of failure',
    'set MaxFailures',
  ],
  [/\.limits\.passivehealthcheck$/, 'passive health checks inside Limits', 'write PassiveHealthCheck beside Limits'],
  [/\.definition\.sessionname$/, 'session health checks', 'use a TTL check'],
  [/^tokennameformat$/, 'token names'],
]

/** Features of API gateways and their routes. In other kinds of entries, these fields are ordinary mistakes. */
const ofApiGateways: readonly Feature[] = [
  [/^tls$/, 'gateway-wide TLS settings', 'set TLS on each listener'],
  [/^listeners\.tls\.sds$|services\.tls$/, 'SDS certificates at an API gateway', 'give the listener a file-system-certificate'],
  [/^defaults$|services\.limits$/, 'upstream limits at an API gateway'],
]

/** Returns the error for the field at `path`, or undefined if it belongs to none of these features. `kind` is the config entry's kind. */
export function newerFeatureProblem(path: string, kind = ''): string | undefined {
  const member = path.replace(/\[\d+\]|_/g, '').toLowerCase()
  const all = /^(?:api-gateway|\w+-route)$/.test(kind) ? [...features, ...ofApiGateways] : features
  const [, name, instead] = all.find(([pattern]) => pattern.test(member)) ?? []
  return name && `${path}: isthmus does not support ${name}; remove it${instead ? `, and ${instead}` : ''}`
}

/** Applies `newerFeatureProblem` to the non-empty fields of a struct that is stored without a schema. */
export function newerFeatureProblems(path: string, struct: object = {}): string[] {
  return Object.entries(struct).flatMap(([key, value]) => (!isZero(value) && newerFeatureProblem(`${path}.${key}`)) || [])
}

/**
 * True for an unknown field that can be ignored: the default namespace, or an empty field of a newer feature. Pass it to `decode` as
 * `ignores`.
 */
export function asksNothing(key: string, value: unknown, path: string, kind?: string): boolean {
  return isDefaultNamespace(key, value) || (newerFeatureProblem(path, kind) !== undefined && isZero(value))
}

export function describeIssue({ path, message, unknownKey }: DecodeIssue): string {
  return (unknownKey && newerFeatureProblem(path)) || `${path}: ${message}`
}

function isZero(value: unknown, depth = 4): boolean {
  return typeof value === 'object' && value !== null ? depth > 0 && Object.values(value).every(each => isZero(each, depth - 1)) : !value
}
