/**
 * Lists the names that a transparent Envoy gets in advance, because it cannot subscribe to a name on the first call: the services that
 * intentions allow it to call, and all imported services.
 */
import { decidingIntention } from '../../../mesh/config/intention.ts'
import { auditMeta } from '../../../mesh/authorization/intention-sources.ts'
import { names } from '../../../mesh/snapshot/snapshot.ts'
import { readChain } from '../../state/catalog/entries/chains.ts'
import { snapshotLimits, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'

export function callableNames(caller: string, builder: SnapshotBuilder, context: SnapshotContext): string[] {
  const { tables, datacenter } = context
  const { trustDomain } = context.ca
  const defaultAction = typeof context.defaultAction === 'function' ? builder.read(context.defaultAction()) : context.defaultAction
  const mayCall = (service: string) => {
    const entries = [service, '*'].flatMap(name => builder.read(tables.configEntry('service-intentions', name)) ?? [])
    const intention = decidingIntention(entries, caller, service, defaultAction)
    return (intention ? intention.action : defaultAction) !== 'deny' || entries.some(({ meta }) => meta?.[auditMeta] === 'true')
  }
  const hasAllowedTarget = (service: string) => {
    const compiled = builder.read(readChain(tables, { service, datacenter, trustDomain, localCaller: {} }))
    const targets = compiled.ok ? Object.values(compiled.chain.targets) : []
    return targets.some(each => each.peer !== undefined || each.partition !== tables.partitionName || mayCall(each.service))
  }
  const all = builder.read(tables.virtualIpOwners())
  // Local services come first, so that a peer's services cannot push them over the limit.
  return [...all.filter(({ service, peer }) => peer === '' && hasAllowedTarget(service)), ...all.filter(({ peer }) => peer !== '')]
    .slice(0, snapshotLimits.maxUpstreams)
    .map(names.of)
}
