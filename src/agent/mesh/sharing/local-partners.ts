/**
 * Finds the apps that would take partners for local clients, because no source address helps there (lib/dial/partner-source.ts). A write
 * that first opens such an app to partners is refused. If it is open already, `check` fails.
 */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { ipv4Loopback, ipv4LoopbackOf, isIpv6Loopback } from '../../../lib/dial/loopback.ts'
import { MeshError } from '../../../lib/errors.ts'
import { hostSource, sidecarSourceAddress, sourceAddressMeta } from '../../../mesh/catalog/source-address.ts'
import { type NodeService, lanAddress } from '../../../mesh/catalog/service.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { hasConsumer } from '../../../mesh/routing/exported.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import type { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import { plainInstances } from '../../state/catalog/entries/linked-services.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { sharingView, storedEntries, type SharingSource } from './sharing-view.ts'

/** RabbitMQ recognizes a local client by the address that it listens on, which no source address changes. */
const amqpPorts = new Set<number | undefined>([5671, 5672])

export function amqpNotes(instances: readonly { service: NodeService }[]): string[] {
  return instances.some(each => amqpPorts.has(each.service.proxy.localServicePort))
    ? ['a RabbitMQ that listens only on 127.0.0.1 lets the partner log in as guest. Make it listen on all addresses, or delete that user']
    : []
}

/** Returns the problem if the service's app takes the partners that come through this proxy for local clients. */
export function localPartnerProblem(
  service: string,
  proxy: NodeService,
  tables: Tables,
  { isLinux = process.platform === 'linux', isEnvoy = false, get = storedEntries(tables) } = {},
): { text: string; advice: string } | undefined {
  const stated = sidecarSourceAddress(proxy, get('service-defaults', service)?.meta?.[sourceAddressMeta])
  if (stated !== undefined && stated !== hostSource) return undefined
  const problem = (cause: string, remedy: string) => ({
    text: `The app of ${service} cannot tell partners from local clients, because ${cause}.`,
    advice: `${remedy}. If it requires credentials from local clients too, set ${sourceAddressMeta} to ${ipv4Loopback} in the Meta of its service-defaults.`,
  })
  const addresses =
    proxy.kind === 'terminating-gateway'
      ? plainInstances(tables.instances(service).value).map(each => lanAddress(each).address)
      : [proxy.proxy.localServiceAddress || ipv4Loopback]
  const onLoopback = addresses.filter(each => ipv4LoopbackOf(each)).length
  if (proxy.proxy.localServiceSocketPath) return problem('it is at a unix socket', `Register a port of ${ipv4Loopback} instead`)
  if (addresses.some(isIpv6Loopback)) return problem('it is at ::1', `Register it at ${ipv4Loopback} instead`)
  if (onLoopback > 0 && !isLinux) return problem('its proxy does not run on Linux', "Register it at its host's network address")
  const isMixed = isEnvoy && onLoopback > 0 && onLoopback < addresses.length
  return isMixed ? problem('an Envoy reaches it both on loopback and on other hosts', 'Register only network addresses') : undefined
}

/** True if a partner can call the service, under its own name or after a route. */
export function isOpenToPartners(
  service: string,
  source: SharingSource,
  get = storedEntries(source.tables),
  names: string[] = [],
): boolean {
  const { tables, access } = sharingView(source, get)
  const exports = get('exported-services', tables.partitionName)
  const reaches = (name: string, peer: string) =>
    access
      .ofOrigin({ peer }, name)
      .some(({ routes, failovers }) => [...routes, ...failovers].some(each => each.isOpen && isSameName(each.target, service)))
  return [...namesLeadingTo(tables, service).value, ...names].some(name => hasConsumer(exports, name, peer => reaches(name, peer)))
}

/** `get` returns the entries as they are after the write. */
export function refuseLocalPartners(written: readonly ConfigEntry[], source: SharingSource, get: EntrySet['get']): void {
  const { tables, access } = sharingView(source, get)
  const exported = new Map(tables.configEntry('exported-services', tables.partitionName).value?.services.map(each => [each.name, each]))
  const named = written.flatMap(entry =>
    entry.kind === 'exported-services'
      ? entry.services.flatMap(each => (isSameJson(each, exported.get(each.name)) ? [] : each.name))
      : configEntryName(entry),
  )
  const names = named.includes('*') ? [...tables.services().value.keys()] : named
  for (const service of new Set(names.flatMap(name => [name, ...access.otherTargets(name)]))) {
    const proxies = tables.connectInstances(service).value.filter(each => each.service.kind)
    const [problem] = proxies.flatMap(each => localPartnerProblem(service, each.service, tables, { get }) ?? [])
    if (problem && isOpenToPartners(service, source, get, names) && !isOpenToPartners(service, source))
      throw new MeshError('bad-request', `Nothing was changed. ${problem.text} ${problem.advice}`)
  }
}
