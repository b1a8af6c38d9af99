/**
 * Parses service names as a user types them. Pages show a peer's service as `SERVICE@PEER`; if that text were stored unparsed, it would be a
 * local name that matches no call.
 */
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { PeerRow } from '../../wire/views/ui-views.ts'
import { isSame, parseName } from '../text.ts'

/**
 * Accepts `SERVICE`, `SERVICE@PEER`, `PARTITION/default/SERVICE`, and `peer:PEER/SERVICE` as `isthmus intention list` prints it. `fields`
 * holds the typed text, and the values of the form's separate peer and partition fields. `peers` is undefined if the token may not list
 * peers.
 */
export function typedService(fields: ServiceName, peers: readonly PeerRow[] | undefined): ServiceName {
  const { service: text, peer: chosen } = fields
  if (!isForeign(text)) return fields
  const named = text.replace(/^peer:([^/]*)\/(.*)$/, '$2@$1')
  const parsed = parseName(named)
  if (parsed.partition ? chosen !== '' : fields.partition)
    throw new Error(`${text} cannot belong to both a peer and a partition. Clear one of the two.`)
  if (parsed.partition && fields.partition && fields.partition !== parsed.partition)
    throw new Error(`${text} names another partition than ${fields.partition}. Correct one of the two.`)
  if (parsed.partition) return parsed
  const [service, peer] = [parsed.service.trim(), parsed.peer.trim().toLowerCase()]
  if (peer === '') throw new Error(`"${text}" is incomplete. Write SERVICE or SERVICE@PEER.`)
  if (chosen !== '' && !isSame(chosen, peer)) throw new Error(`${text} names another cluster than ${chosen}. Correct one of the two.`)
  if (peers?.every(each => each.id !== peer)) throw new Error(`There is no peer ${peer}. Correct the name, or create the peering first.`)
  return { service, peer }
}

export function isForeign(text: string): boolean {
  return /@|^peer:/.test(text) || parseName(text).partition !== undefined
}

/** Throws for a service of a peer or of another partition. `instead` is the sentence with the next step. */
export function demandLocal(text: string, instead: string): void {
  if (isForeign(text)) throw new Error(`${text} is a service of ${parseName(text).partition ? 'another partition' : 'a peer'}. ${instead}`)
}
