/**
 * Restores the registrations of several servers. An archive has those of the server that saved it under `local/`, and those of every
 * server under `own/SERVER/` (store/own-records.ts).
 */
import type { AdviceText } from '../../../lib/text/advice.ts'
import { keys } from '../catalog/keys.ts'
import { parseRecord } from '../store/large-records.ts'
import { everyServer, ownerKeyOf } from '../store/own-records.ts'
import type { KeyOp } from '../store/store.ts'
import type { Records } from './credentials.ts'
import type { Saved } from './saved-state.ts'

export const isLocal = (key: string) => key.startsWith(keys.localAll())

export interface ServerRecords {
  /** The archive with the records that this server takes over under `local/`, and without those of other servers. */
  state: Saved[]
  /** The records of each other server, still sealed, by their key prefix. */
  others: Map<string, Saved[]>
}

const prefixOf = (key: string) => key.slice(0, key.length - ownerKeyOf(key).length)

function nodeIdIn(records: readonly Saved[]): string | undefined {
  const record = records.find(({ key }) => ownerKeyOf(key) === keys.localNode())
  return record && (parseRecord(record.value) as { id?: string }).id
}

/** A server takes over the records of its own node name, or else those of the server that saved the archive. */
export function splitByServer(archive: readonly Saved[], node: string): ServerRecords {
  const { own = [], shared = [] } = Object.groupBy(archive, ({ key }) => (key.startsWith(everyServer) ? 'own' : 'shared'))
  const servers = [...Map.groupBy(own, ({ key }) => prefixOf(key))]
  const record = shared.find(({ key }) => key === keys.node(node))
  const withId = (id: string | undefined) => servers.find(([, records]) => nodeIdIn(records) === id)
  const named = record && withId((parseRecord(record.value) as { id?: string }).id)
  const taken = named ?? withId(nodeIdIn(shared))
  const local = named?.[1].map(({ key, value }) => ({ key: ownerKeyOf(key), value }))
  return {
    state: local ? [...shared.filter(({ key }) => !isLocal(key)), ...local] : shared,
    others: new Map(servers.filter(each => each !== taken)),
  }
}

/** Returns the writes for the servers of which the store has no record. Any other server has newer registrations than the archive. */
export function writesOfOtherServers(others: ServerRecords['others'], present: readonly { key: string }[]): KeyOp[] {
  const known = new Set(present.map(({ key }) => prefixOf(key)))
  return [...others].flatMap(([prefix, records]) => (known.has(prefix) ? [] : records.map(each => ({ op: 'put' as const, ...each }))))
}

/** Names the services of the archive's other servers that do not run. `stored` has the records that the store holds for them. */
export function otherServerNotes(
  saved: readonly Saved[],
  present: Records,
  stored: ServerRecords['others'],
): { notes: AdviceText[]; isPartial: boolean } {
  const [ownId, storedIds] = [nodeIdIn(saved), new Set(stored.values().map(nodeIdIn))]
  const under = <T>(prefix: string) => saved.filter(({ key }) => key.startsWith(prefix)).map(({ value }) => parseRecord(value) as T)
  const stopped = under<{ id: string; node: string }>(keys.server('')).filter(
    ({ id }) => ownId && id !== ownId && !present.has(keys.server(id)),
  )
  const { waiting = [], lost = [] } = Object.groupBy(stopped, ({ id }) => (storedIds.has(id) ? 'waiting' : 'lost'))
  const note = (text: string, servers: readonly { node: string }[]) => {
    const services = servers.flatMap(({ node }) =>
      under<{ service: string }>(keys.service(node, '')).flatMap(({ service }) => (service === 'consul' ? [] : `${service} on ${node}`)),
    )
    return services.length === 0 ? [] : [`${text}: ${services.join(', ')}.`]
  }
  const ofLost = note('Register these services with their own agent again, unless its configuration files do', lost)
  const ofWaiting = note('These services return when their server starts with its data_dir. If that is lost, register them again', waiting)
  return { notes: [...ofLost, ...ofWaiting], isPartial: ofLost.length > 0 }
}
