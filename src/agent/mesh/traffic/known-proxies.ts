/** Joins the proxies of the catalog with what the servers have heard of them, and adds the sidecars that run without a registration. */
import { clientOnlyService } from '../../../mesh/catalog/client-only.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { proxyKey, type HeardProxies, type RefusedProxy } from '../../../wire/proxies/traffic-report.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { proxyNames, registeredProxies } from './registered-proxies.ts'

/** The merged information of all servers about one proxy. */
export interface Heard {
  /** The newest report of each process. */
  reports: Map<string, HeardProxies['reports'][number]>
  follows: boolean
  isSilent?: boolean
  signedUntilMs?: number
  refused?: RefusedProxy
}

export interface KnownProxy {
  names: RefusedProxy
  /** Absent for a client-only sidecar, and for a refused proxy whose registration is gone. */
  instance?: CheckServiceNode
  heard: Heard | undefined
  isClientOnly?: boolean
}

export function knownProxies({ tables, heard }: { tables: Tables; heard: readonly HeardProxies[] }): KnownProxy[] {
  const unlisted = heardByProxy(heard)
  const all = registeredProxies(tables).map((instance): KnownProxy => {
    const names = proxyNames(instance.node.node, instance.service)
    const key = proxyKey(names.node, names.proxyId)
    const known = { names, instance, heard: unlisted.get(key) }
    unlisted.delete(key)
    return known
  })
  for (const [key, each] of unlisted) {
    const [node = '', proxyId = ''] = key.split('\n')
    const service = each.follows ? clientOnlyService(proxyId) : undefined
    if (service) {
      const names = { node: tables.node(node).value?.node ?? node, proxyId, service, kind: 'sidecar' } as const
      all.push({ names, heard: each, isClientOnly: true })
    } else if (each.refused) all.push({ names: each.refused, heard: each })
  }
  return all
}

function heardByProxy(heard: readonly HeardProxies[]): Map<string, Heard> {
  const known = new Map<string, Heard>()
  const of = (proxy: string) => known.getOrInsertComputed(proxy, () => ({ reports: new Map(), follows: false }))
  for (const { reports, following, signed, refused = [], silent = [] } of heard) {
    for (const proxy of silent) of(proxy).isSilent = true
    for (const each of refused) of(proxyKey(each.node, each.proxyId)).refused = each
    for (const proxy of following) of(proxy).follows = true
    for (const [proxy, untilMs] of signed) of(proxy).signedUntilMs = Math.max(untilMs, of(proxy).signedUntilMs ?? 0)
    for (const each of reports) {
      // A process that has switched servers has a report on both. Keep the newer one.
      const kept = of(each.proxy).reports
      if (each.ageMs < (kept.get(each.report.process)?.ageMs ?? Infinity)) kept.set(each.report.process, each)
    }
  }
  return known
}
