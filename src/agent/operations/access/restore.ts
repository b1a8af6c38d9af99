/** Reports the access that restoring a backup reopens or ends, in every partition, and the proxies that do not enforce the restored rules. */
import { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { asWritten } from '../../../mesh/sharing/group-expansion.ts'
import { entrySetOf } from '../../state/catalog/entries/changed-tables.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { adviceOf, type AdviceText, advise } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { reportLines } from '../../../wire/sharing/access-report.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { allProxies } from '../../mesh/sharing/enforcing-proxies.ts'
import { type RestrictingParts, confirmRestriction } from '../../mesh/traffic/open-restrictions.ts'
import { reportOf } from './report.ts'
import type { OpenAccess } from '../../../mesh/access/open-access.ts'
import { effectLists, effectsOfRestore } from '../../mesh/sharing/effects.ts'
import type { AccessChange } from '../../../mesh/access/access-changes.ts'
import { revocationAdvice } from '../../../mesh/access/access-text.ts'
import type { AccessParts, AccessRequest } from './request.ts'
import { partsOf } from './sharing-source.ts'

type Parts = RestrictingParts & Pick<AccessParts, 'acl'>
type Cluster = Parts & Pick<AccessParts, 'config' | 'partitions'>

/** Kinds of config entries that can restrict access, in ways that the comparison of effective access does not cover. */
const restricting = new Set([
  'mesh',
  'imported-services',
  'jwt-provider',
  'service-defaults',
  'proxy-defaults',
  'ingress-gateway',
  'api-gateway',
  'terminating-gateway',
  'http-route',
  'tcp-route',
])
const indexes = new Set(['createIndex', 'modifyIndex'])
const maxNamed = 20

/** Call this before the restore, and call the returned function afterwards to get the report as human-readable lines. */
export function watchRestore(call: AccessRequest): () => Promise<AdviceText[]> {
  return watch({ ...partsOf(call), acl: call.agent.acl, config: call.agent.config, partitions: call.agent.partitions }, call.signal)
}

/** Like `watchRestore`, for a stopped server: the report has no confirmations of proxies. */
export function watchOfflineRestore(cluster: AccessParts): () => Promise<AdviceText[]> {
  return watch(cluster, undefined)
}

function watch(cluster: Cluster, signal: AbortSignal | undefined): () => Promise<AdviceText[]> {
  const read = () => new Map(partitionsOf(cluster).map(parts => [parts.tables.partitionName, { parts, ...stateOf(parts) }]))
  const before = read()
  return async () => {
    const reports = [...read()].map(async ([partition, after]) => {
      const former = before.get(partition)
      const source = { tables: after.parts.tables, datacenter: cluster.config.datacenter }
      const effects = await effectsOfRestore(
        [former?.all ?? new EntrySet([], partition), after.all],
        [(former ?? after).defaultAction, after.defaultAction],
        source,
      )
      const restriction = effects.lost.length > 0 ? { name: 'snapshot restore' } : undefined
      const { confirmed, unconfirmed } = signal
        ? await confirmRestriction(after.parts, allProxies, managementAuthorizer, signal, restriction)
        : { confirmed: 0, unconfirmed: [] }
      const open = [...effects.gained.map(reopened), ...revertedEntries(former?.entries, after.entries)]
      const Refused = [
        ...revertedGuestSettings(former?.guestSettings ?? [], after.guestSettings),
        ...effects.lost
          .filter(each => each.caller.peer)
          .map(({ text }) => ({ Text: `${text}.`, Advice: 'If it needs that access, repeat the share command with those terms.' })),
      ]
      const report = reportOf(confirmed, unconfirmed, open, false, { Refused, Notes: effectLists(effects).Notes })
      const lines = reportLines(report, 'Open again')
      for (const { peer } of after.parts.tables.suspensions().value)
        lines.push({
          Advice: `The suspension of ${peer} stays: the shares of its Kubernetes resources end again as soon as the server has read them.`,
        })
      if (partition === defaultPartition) return lines.map(adviceOf)
      return lines.map(({ Advice, Command, Commands }) =>
        adviceOf({
          Advice: `Partition ${partition}: ${Advice}${Command ? ` --partition ${partition}` : ''}`,
          Command: Command && [...Command, '--partition', partition],
          Commands,
        }),
      )
    })
    return (await Promise.all(reports)).flat()
  }
}

function reopened({ caller, name, text, isPartial }: AccessChange): OpenAccess {
  const again = isPartial ? 'If the later terms are right, set them again. ' : ''
  return { Text: `${text}, as in the backup.`, ...revocationAdvice(caller, name, `${again}To end it`) }
}

function partitionsOf(cluster: Cluster): Parts[] {
  const { tables, partitions } = cluster
  return [cluster, ...tables.partitions().value.flatMap(({ name }) => (name === defaultPartition ? [] : (partitions.get(name) ?? [])))]
}

function stateOf({ tables, acl }: { tables: Tables; acl: Parts['acl'] }) {
  const entries = tables
    .configEntries()
    .value.map(asWritten)
    .filter(each => restricting.has(each.kind))
  const { domain, certificate = '' } = tables.configEntry('mesh', 'mesh').value?.guests ?? {}
  const files = tables.configEntry('file-system-certificate', certificate).value
  return {
    guestSettings: domain
      ? ['--domain', domain, '--cert-file', ...(files ? [files.certificate, '--key-file', files.privateKey] : [''])]
      : [],
    all: entrySetOf(tables),
    defaultAction: acl.defaultIntentionPolicy,
    entries: new Map(entries.map(each => [`${each.kind}/${configEntryName(each)}`, each as object])),
  }
}

/** The settings are arguments of `guest configure`; none if guests have no domain. */
function revertedGuestSettings(before: readonly string[], after: readonly string[]): OpenAccess[] {
  if (before.length === 0 || isSameJson(before, after)) return []
  return [
    {
      Text: 'guests that rely on the domain or server certificate from after the backup can no longer connect.',
      ...advise('To set them again', ['isthmus', 'guest', 'configure', ...before]),
    },
  ]
}

/** Reports the entries that the restore reverted or deleted, because they were changed or created after the backup. */
function revertedEntries(before: ReadonlyMap<string, object> | undefined, after: ReadonlyMap<string, object>): OpenAccess[] {
  const names = [...(before ?? [])].filter(([name, entry]) => !isSameJson(entry, after.get(name), indexes)).map(([name]) => name)
  if (names.length === 0) return []
  return [
    {
      Text: `restrictions that were added to these entries after the backup are gone: ${listed(names, maxNamed)}.`,
      ...advise('To see the changes and repeat them', ['isthmus', 'audit']),
    },
  ]
}
