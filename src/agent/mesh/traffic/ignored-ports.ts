/** Finds the callers that ignore the `VirtualPorts` of service-defaults, and so reach one service at every port of such a name. */
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { captureSettings } from '../../../mesh/plan/transparent.ts'
import { type Capabilities, isOutdated } from '../../../wire/snapshots/proxy-capabilities.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/** The app of an Envoy can dial a virtual name only if that Envoy is transparent. */
export function ignoresVirtualPorts(
  { kind, proxy }: NodeService,
  capabilities: Capabilities,
  tables: Pick<Tables, 'configEntry'>,
): boolean {
  if (kind !== 'connect-proxy') return false
  if (!capabilities.has('envoy')) return isOutdated(capabilities)
  const defaults = tables.configEntry('service-defaults', proxy.destinationServiceName ?? '').value
  return captureSettings(proxy, defaults, tables.configEntry('proxy-defaults', 'global').value).transparent !== undefined
}
