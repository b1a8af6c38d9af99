/**
 * Keeps the apps of `share --app` consistent with their terms across a restore. Agents keep their registrations, so the terms of the backup
 * would otherwise apply to an app that has moved since, and that was never shared on them.
 */
import { type AdviceText, isthmusThere } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { sourceAddressOf } from '../../../mesh/catalog/source-address.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { type App, PendingChange, registeredTrust, shownAppUrl, withChange, portTarget } from '../../../mesh/catalog/managed-service.ts'
import { NodeService } from '../../../mesh/catalog/service.ts'
import { isManaged, managedTag } from '../../../mesh/catalog/single-host.ts'
import { keys } from '../catalog/keys.ts'
import { keyInPartition, placeOf } from '../store/partition-store.ts'

type Records = ReadonlyMap<string, { value: Uint8Array }>

export interface RestoredApp {
  /** The records that replace those of the archive. */
  records: Map<string, Buffer>
  /** The keys to write in one transaction. */
  together: string[]
  note?: AdviceText | undefined
}

/** Returns undefined unless `key` is the present registration of the sidecar of an app, or of a host's imported ports. */
export function restoredApp(key: string, present: Records, saved: Records): RestoredApp | undefined {
  const inPartition = keyInPartition(key)
  const service = inPartition.startsWith('service/') && sidecarIn(present, key)?.proxy.destinationServiceId
  if (!service) return undefined
  const node = decodeURIComponent(inPartition.split('/')[1]!)
  const partition = placeOf(key)?.partition
  if (partition !== undefined && !saved.has(keys.partition(partition))) return undefined
  const partitionPrefix = key.slice(0, -inPartition.length)
  const pendingKey = partitionPrefix + keys.pendingChange(node, service)
  const defaultsKey = partitionPrefix + keys.configEntry('service-defaults', service)

  const appIn = (records: Records): App | undefined => {
    const registered = sidecarIn(records, key)?.proxy
    if (!registered) return undefined
    const proxy = withChange(registered, PendingChange.optional().parse(jsonAt(records, pendingKey)) ?? {})
    const url = shownAppUrl(proxy, (jsonAt(records, defaultsKey) as { protocol?: string } | undefined)?.protocol || 'tcp')
    if (!url) return undefined
    return { url, address: proxy.localServiceAddress ?? ipv4Loopback, sourceAddress: sourceAddressOf(proxy), ...registeredTrust(proxy) }
  }
  const kept = (...all: string[]) =>
    new Map(all.flatMap(each => (present.has(each) ? [[each, Buffer.from(present.get(each)!.value)]] : [])))

  const [now, app] = [appIn(present), appIn(saved)]
  // The saved registration would reopen former ports until the agent replaces it, and would end a pending change too early.
  const records = saved.has(key) ? kept(key, pendingKey) : kept(pendingKey)
  if (!now || app?.url === now.url)
    return { records, together: [], note: closedPortsNote(node, sidecarIn(present, key), sidecarIn(saved, key)) }
  if (!app)
    return {
      // An app from after the backup keeps its protocol and Host for its next share.
      records: saved.has(defaultsKey) ? records : new Map([...records, ...kept(defaultsKey)]),
      together: [],
      note: `The app ${service} on ${node} (${now.url}) is not in the backup, but any restored shares of that name apply to it. Repeat its share command there, or remove it.`,
    }
  return {
    records: records.set(pendingKey, Buffer.from(JSON.stringify({ node, service, app }))),
    together: [pendingKey, defaultsKey, partitionPrefix + keys.configEntry('service-intentions', service)],
    note: `The app ${service} on ${node} is at ${app.url} again, with the settings of the backup. To move it to ${now.url}, repeat that share command.`,
  }
}

function closedPortsNote(node: string, present: NodeService | undefined, saved: NodeService | undefined): AdviceText | undefined {
  const open = new Set(present?.proxy.upstreams?.map(portTarget))
  const closed = saved?.proxy.upstreams?.map(portTarget).filter(target => !open.has(target)) ?? []
  if (closed.length === 0) return undefined
  return `These ports on ${node} were closed after the backup, and stay closed: ${listed(closed)}. To open one, run there: ${isthmusThere`import SERVICE@PEER --listen PORT`}`
}

function sidecarIn(records: Records, key: string): NodeService | undefined {
  const value = records.get(key)?.value
  const service = value && Buffer.from(value).includes(managedTag) ? NodeService.parse(jsonAt(records, key)) : undefined
  return isManaged(service) ? service : undefined
}

function jsonAt(records: Records, key: string): unknown {
  const value = records.get(key)?.value
  return value && JSON.parse(Buffer.from(value).toString())
}
