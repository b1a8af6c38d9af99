/** Tests the imports of one peer with TLS handshakes. No request reaches an app. */
import type { AgentClient } from '../../../../api-client/client.ts'
import { decode } from '../../../../lib/shape.ts'
import { WhyReport } from '../../../../mesh/explain/why-report.ts'
import { nameKey, someCaller } from '../../../../mesh/names/service-name.ts'
import { hostOf } from '../../../../mesh/plan/mesh-names.ts'
import type { ImportRow } from '../../../../wire/sharing/imports.ts'
import { listIfKnown } from '../../../list-entries.ts'
import { allowedCaller } from '../../sharing/import-list.ts'
import { probeAsProxy } from '../why/proxy-probe.ts'
import type { ServiceProbe } from './peer-paths.ts'

const probesAtOnce = 16

export interface ImportProbes {
  probes: ServiceProbe[]
  /** The services that no local service may call. */
  unimported: string[]
  /** The services that have no endpoint to probe. */
  unreachable: { service: string; report: WhyReport }[]
}

export async function askWhy(client: AgentClient, query: Record<string, string>): Promise<WhyReport> {
  const answer = await client.json('GET', '/v1/isthmus/why', { query })
  const decoded = decode(WhyReport, answer, { ignores: () => true })
  if (!decoded.ok) throw new Error(`this version cannot read the response of ${client.address}`)
  return decoded.value
}

async function isGroupMember(client: AgentClient, peer: string): Promise<boolean> {
  const groups = await listIfKnown(client, 'sameness-group')
  return groups.some(({ Members }) => Members?.some(each => each.Peer === peer))
}

export async function probeImports(client: AgentClient, peer: string, rows: readonly ImportRow[]): Promise<ImportProbes> {
  const names = Object.keys(await client.json('GET', '/v1/catalog/services', { query: { peer } }))
  const services = names.flatMap(name => /^(.+)-sidecar-proxy$/.exec(name)?.[1] ?? [])
  const result: ImportProbes = { probes: [], unimported: [], unreachable: [] }
  const rowsByService = Map.groupBy(rows, row => row.Service)
  let testsSize = true
  const probe = async (service: string): Promise<ServiceProbe[]> => {
    const source = allowedCaller(rowsByService.get(nameKey(service)) ?? [], service, someCaller)
    if (source === undefined) {
      result.unimported.push(service)
      return []
    }
    const query = { source, url: `http://${hostOf({ service, peer })}/` }
    const report = await askWhy(client, query)
    if (report.verdict === 'unreachable' || report.probe === undefined) {
      // A group's member may export a name that it does not run. The agent reports that if no member runs it.
      if (names.includes(service) || !(await isGroupMember(client, peer))) result.unreachable.push({ service, report })
      return []
    }
    // All services of a peer are behind the same gateways, so large packets are tested once.
    const probing = probeAsProxy(client, query, report.probe, testsSize)
    testsSize = false
    return (await probing).map(each => Object.assign(each, { service }))
  }
  while (services.length > 0) {
    const batch = services.splice(0, probesAtOnce)
    const found = await Promise.all(batch.map(probe))
    // Retry refused probes one at a time, because the peer's connection limit may refuse concurrent handshakes.
    const refused = found.map(each => each.some(({ code }) => code === 'wrong-sni'))
    for (const [i, service] of batch.entries())
      result.probes.push(...(refused[i] && refused.includes(false) ? await probe(service) : found[i]!))
  }
  return result
}
