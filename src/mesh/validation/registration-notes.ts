/**
 * Finds the fields of a service registration that have no effect, each with the reason. The agent stores them anyway, as Consul does, and
 * returns these notes as a warning.
 */
import type { ZodType } from 'zod'
import { decode } from '../../lib/shape.ts'
import { reverseKey } from '../peering/peer-way.ts'
import { dedicatedKey, httpProxyPortKey, numberOf, outageToleranceKey, portOf } from '../config/proxy-settings.ts'
import { isAnyAddress } from '../catalog/registration.ts'
import type { ProxyConfig, ServiceDefinition, Upstream } from '../catalog/service.ts'
import { PassiveHealthCheck, UpstreamLimits } from '../config/config-entry.ts'
import { notesOfRows, recordingNotes, sharedRows } from './entry-notes.ts'
import { envoyKeyNote, onlyForEnvoys } from '../catalog/envoy-keys.ts'
import { metricsKeys } from '../config/metrics-settings.ts'
import { sourceAddressKey } from '../catalog/source-address.ts'
import { isTracingKey } from '../config/tracing-settings.ts'
import {
  holdPortKey,
  wanBindKey,
  allowedOriginsKey,
  appCaKey,
  appServerNameKey,
  appUrlKey,
  bothLoopbacksKey,
  wanBindPortKey,
} from '../catalog/single-host.ts'

type Settings = Readonly<Record<string, unknown>>
/** Says what is wrong with a value; undefined if it takes effect. */
type Judge = ((value: unknown) => string | undefined) & {
  /**
   * Set for a key that has no effect in a built-in proxy, whatever its value. This field is used to generate docs/proxy-config.md from the
   * tables below.
   */
  scope?: 'envoy' | 'elsewhere'
}

const isNumber: Judge = value => (numberOf(value) === undefined ? 'write a number that is not negative' : undefined)
const isText: Judge = value => (typeof value === 'string' ? undefined : 'write text')
const isFlag: Judge = value => (typeof value === 'boolean' ? undefined : 'write true or false')
const fits =
  (schema: ZodType): Judge =>
  value => {
    const decoded = decode(schema, value, { weak: true })
    return decoded.ok ? undefined : decoded.issues.map(issue => `${issue.path} ${issue.message}`.trim()).join(', ')
  }
const ofEnvoy: Judge = Object.assign(() => onlyForEnvoys, { scope: 'envoy' } as const)
const elsewhere = (advice: string): Judge => Object.assign(() => advice, { scope: 'elsewhere' } as const)

export const upstreamSettings: Readonly<Record<string, Judge>> = {
  protocol: isText,
  connect_timeout_ms: isNumber,
  limits: fits(UpstreamLimits),
  passive_health_check: fits(PassiveHealthCheck),
  slow_start_ms: isNumber,
  tcp_multiplexing: isFlag,
  [holdPortKey]: isFlag,
  [bothLoopbacksKey]: isFlag,
  [allowedOriginsKey]: value => (Array.isArray(value) ? undefined : 'write a list of origins'),
  prioritize_by_locality: value => (value === 'failover' ? undefined : 'only "failover" is supported'),
  mesh_gateway: elsewhere('set MeshGateway beside Config'),
  balance_outbound_connections: ofEnvoy,
}

export const proxySettings: Readonly<Record<string, Judge>> = {
  bind_address: isText,
  bind_port: isNumber,
  local_connect_timeout_ms: isNumber,
  local_request_timeout_ms: isNumber,
  local_idle_timeout_ms: isNumber,
  max_inbound_connections: isNumber,
  isthmus_lan_names_on_wan: isFlag,
  isthmus_terminate_http: isFlag,
  [wanBindKey]: isText,
  [wanBindPortKey]: isNumber,
  [dedicatedKey]: isFlag,
  [sourceAddressKey]: isText,
  [appUrlKey]: isText,
  [appCaKey]: isText,
  [appServerNameKey]: isText,
  [httpProxyPortKey]: value => (portOf(value) ? undefined : 'write a port from 1 to 65535'),
  [reverseKey]: elsewhere('it applies only in proxy-defaults, for the whole cluster'),
  [outageToleranceKey]: elsewhere('it applies only in proxy-defaults, for the whole cluster'),
  protocol: elsewhere('the protocol is that of the service-defaults entry of the service'),
  balance_inbound_connections: ofEnvoy,
  ...metricsKeys,
}

/** `datacenter` is the cluster's own. Without it, upstreams in other datacenters cause no warning. */
export function registrationNotes(definition: ServiceDefinition, datacenter?: string): string[] {
  const { kind = '', proxy, connect } = definition
  const sidecar = connect?.sidecarService
  return [
    ...(kind.endsWith('-gateway') && proxy?.expose.paths?.length ? [`Proxy.Expose changes nothing here: a gateway has no app`] : []),
    ...addressNotes(definition.taggedAddresses, ''),
    ...proxyNotes(proxy, 'Proxy', datacenter),
    ...addressNotes(sidecar?.taggedAddresses, 'Connect.SidecarService.'),
    ...proxyNotes(sidecar?.proxy, 'Connect.SidecarService.Proxy', datacenter),
  ]
}

function addressNotes(tagged: ServiceDefinition['taggedAddresses'], path: string): string[] {
  return Object.entries(tagged ?? {}).flatMap(([name, { address }]) =>
    isAnyAddress(address)
      ? [`${path}TaggedAddresses.${name} ${address} means every address of a host, so others cannot dial it; write one address`]
      : [],
  )
}

function proxyNotes(proxy: ProxyConfig | undefined, path: string, datacenter: string | undefined): string[] {
  if (proxy === undefined) return []
  const ofUpstreams = (proxy.upstreams ?? []).flatMap(each => {
    const upstream = `${path}.Upstreams[${JSON.stringify(each.destinationName)}]`
    return [...datacenterNotes(each, upstream, datacenter), ...notesOf(each.config, upstreamSettings, `${upstream}.Config`)]
  })
  const config = Object.fromEntries(Object.entries(proxy.config ?? {}).filter(([name]) => !isTracingKey(name, proxy.config!)))
  return [
    ...[
      ...notesOfRows([
        ...sharedRows(proxy),
        ['TransparentProxy.DialedDirectly', proxy.transparentProxy?.dialedDirectly, 'set it in service-defaults'],
      ]),
      ...recordingNotes(proxy),
    ].map(note => `${path}.${note}`),
    ...notesOf(config, proxySettings, `${path}.Config`),
    ...ofUpstreams,
  ]
}

function datacenterNotes({ datacenter }: Upstream, path: string, own: string | undefined): string[] {
  if (!datacenter || own === undefined || datacenter === own) return []
  const instead = 'connect the clusters by a peering and write DestinationPeer in place of Datacenter'
  return [`${path} has a listener only if the datacenter here is ${datacenter}: there is no WAN federation; ${instead}`]
}

function notesOf(config: Settings | undefined, known: Readonly<Record<string, Judge>>, path: string): string[] {
  return Object.entries(config ?? {}).flatMap(([name, value]) => {
    const judge = Object.hasOwn(known, name)
      ? known[name]!
      : name.startsWith('envoy_')
        ? () => envoyKeyNote(name, value, known === upstreamSettings)
        : () => `it is none of ${served(known)}`
    const problem = judge(value)
    return problem === undefined ? [] : [`${path}.${name} changes nothing here: ${problem}`]
  })
}

function served(known: Readonly<Record<string, Judge>>): string {
  return Object.keys(known).join(', ')
}
