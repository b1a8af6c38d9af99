/**
 * Reports stored restrictions that no proxy enforces. They were migrated, restored from a backup, or left behind by a
 * deletion. Also reports the restrictions that some node has not confirmed.
 */
import { withCommands } from '../../../lib/text/advice.ts'
import { sentence } from '../../../lib/text/sentence.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../../mesh/acl/entry-permissions.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { unenforcedOfProxy } from '../../../mesh/catalog/unenforced-extension.ts'
import type { Unenforced } from '../../../mesh/config/entry-problems.ts'
import { unchosenAudience } from '../../../mesh/config/jwt-provider.ts'
import { unboundGuard, unenforcedSetting } from '../../../mesh/validation/unenforced.ts'
import { captureSettings } from '../../../mesh/plan/transparent.ts'
import { isExportedToPeer, namesExportedTo } from '../../../mesh/routing/exported.ts'
import type { OpenRestriction } from '../../state/catalog/open-restrictions.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Found } from './problems.ts'

/** Caches the result for each entry, so that the regexes of routes are not compiled again for each summary. */
const known = new WeakMap<ConfigEntry, Unenforced | undefined>()

export function* unenforcedProblems(tables: Tables, by: Authorizer): Generator<Found> {
  const gateways = tables.configEntries('api-gateway').value
  for (const entry of tables.configEntries().value) {
    if (!known.has(entry)) known.set(entry, unenforcedSetting(entry))
    let found = known.get(entry)
    if (entry.kind === 'http-route') found ??= unboundGuard(entry, gateways)
    if (entry.kind === 'jwt-provider') found ??= unchosenAudience(entry)
    if (entry.kind === 'mesh' && entry.transparentProxy.meshDestinationsOnly) found ??= uncapturedApps(tables, by)
    const name = configEntryName(entry)
    if (found && mayReadEntry(by, entry.kind, name)) yield problemOf(`${entry.kind}/${name}`, found)
  }
  for (const name of tables.services().value.keys()) {
    const instance = tables.instances(name).value.find(({ service }) => unenforcedOfProxy(service.proxy))
    if (instance && by.allows('service', 'read', name))
      yield problemOf(`the registration of ${name}`, unenforcedOfProxy(instance.service.proxy)!)
  }
}

/**
 * Reports apps that can bypass MeshDestinationsOnly because they have no transparent proxy. The write of that setting is not refused, so
 * that it can be in place before the first transparent sidecar starts.
 */
function uncapturedApps(tables: Tables, by: Authorizer): Unenforced | undefined {
  const global = tables.configEntry('proxy-defaults', 'global').value
  const proxies = [...tables.services().value.keys()].flatMap(name =>
    tables.instances(name).value.flatMap(({ service: { proxy } }) => (proxy.destinationServiceName ? proxy : [])),
  )
  const direct = proxies.flatMap(proxy => {
    const service = proxy.destinationServiceName!
    return captureSettings(proxy, tables.configEntry('service-defaults', service).value, global).transparent ? [] : service
  })
  if (proxies.length > 0 && direct.length === 0) return undefined
  const example = direct.find(service => by.allows('service', 'read', service))
  return {
    text: `MeshDestinationsOnly needs a transparent proxy, so apps${example ? ` such as ${example}` : ''} can still dial any address`,
    advice: 'set Mode = "transparent" and run isthmus connect redirect-traffic, or remove the setting',
  }
}

/** A token that cannot read every name in the record learns only that there is one. */
export function* openRestrictionProblems(records: readonly OpenRestriction[], tables: Tables, by: Authorizer): Generator<Found> {
  if (!by.allows('mesh', 'read')) return
  const seesNames = by.allows('peering', 'read') && by.allowsAll('service', 'read') && by.allowsAll('node', 'read')
  const hidden = {
    text: 'A change that restricts access does not hold on every node.',
    advice: 'To see it, run isthmus check with a token that reads peerings, services and nodes.',
  }
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  const isExported = ({ service, peer }: { service: string; peer: string }) =>
    tables.peering(peer).value && (service === '*' ? namesExportedTo(exports, peer).size > 0 : isExportedToPeer(exports, service, peer))
  for (const { node, changes, masked, eviction, text, advice, commands } of records) {
    if (masked && !masked.some(isExported)) continue
    const named = {
      text: `The restrictions of ${changes.map(each => `"${each}"`).join(', ')} do not hold ${eviction?.peer ? `at ${eviction.peer}` : `on ${node}`}: ${text}`,
      advice: withCommands(advice, commands),
    }
    yield { kind: 'restriction-open', severity: 'critical', ...(seesNames ? named : hidden) }
  }
}

export function problemOf(where: string, { text, advice }: Unenforced): Found {
  return {
    kind: 'not-enforced',
    severity: 'critical',
    text: `A restriction in ${where} is not enforced: ${text}.`,
    advice: sentence(advice),
  }
}
