/** GET /v1/isthmus/scrape-targets: the metrics ports of all proxies, for `http_sd_configs` of Prometheus. */
import { hostPort } from '../../../../../lib/net/address.ts'
import { metricsSettings } from '../../../../../mesh/config/metrics-settings.ts'
import { podMeta, podStatusPort } from '../../../../../mesh/catalog/kubernetes.ts'
import { defaultPartition, otherPartition } from '../../../../../mesh/names/partition-name.ts'
import { isAnyAddress } from '../../../../../mesh/catalog/registration.ts'
import { lanAddress } from '../../../../../mesh/catalog/service.ts'
import { registeredProxies } from '../../../../mesh/traffic/registered-proxies.ts'
import type { MetricsPorts } from '../../../../state/catalog/metrics-ports.ts'
import { json } from '../../reply.ts'
import type { Call } from '../../route.ts'

export async function scrapeTargets({ agent, unfiltered }: Call) {
  const defaults = unfiltered.configEntry('proxy-defaults', 'global').value?.config
  // Deduplicate by address: if several proxies have the same metrics address, only one listens, and it must not be scraped twice. Its
  // metrics carry their own service label.
  const targets = new Map<string, object>()
  // The store is read only for free ports, so that stated ports are listed during its outage.
  let freePortOf: Awaited<ReturnType<MetricsPorts['read']>> | undefined
  for (const instance of registeredProxies(agent.tables)) {
    const { node, address } = instance.node
    const { id, meta, proxy } = instance.service
    if (meta?.[podMeta.uid]) {
      targets.set(hostPort(address, podStatusPort), { node, namespace: meta[podMeta.namespace], pod: meta[podMeta.name] })
      continue
    }
    const { scrape, freeScrapeHost } = metricsSettings(proxy.config, defaults) ?? {}
    const host = scrape?.host ?? freeScrapeHost
    if (host === undefined) continue
    const port = scrape?.port ?? (freePortOf ??= await agent.catalog.metricsPorts.read())(node, id)
    if (port !== undefined) targets.set(hostPort(host === '' || isAnyAddress(host) ? lanAddress(instance).address : host, port), { node })
  }
  const { datacenter } = agent.config
  const partition = otherPartition(unfiltered.partitionName, defaultPartition)
  return json(
    [...targets].map(([target, labels]) => ({ targets: [target], labels: { datacenter, ...labels, ...(partition && { partition }) } })),
  )
}
