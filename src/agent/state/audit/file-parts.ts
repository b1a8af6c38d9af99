/** Divides a change that opens the shares of several files of `isthmus apply`, so that each file gets an audit record of its own. */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import type { ClaimedShare } from '../../lib/actor.ts'
import type { AuditRecord } from '../../../wire/views/audit.ts'

/** A change of one record, with its values as the API shows them. */
export interface ChangePart extends Pick<AuditRecord, 'Action' | 'Kind' | 'Name'> {
  before: unknown
  after: unknown
  /** True if `before` and `after` lack unchanged parts already. */
  isPartial: boolean
  /** Replaces the file that the actor claims. */
  file?: string
}

type Item = { Name?: string; Peer?: string; Consumers?: Item[] }
type Entry = Partial<Record<'Sources' | 'Services', Item[]>>

/** The shares are the client's claim, so no part of the change is left out: whatever no share explains goes to the first file. */
export function partsByFile<Change extends ChangePart>(change: Change, claimed: readonly ClaimedShare[] = []): Change[] {
  const isExports = change.Kind === 'exported-services'
  const shares = isExports ? claimed : claimed.filter(each => change.Kind === 'service-intentions' && isSameName(each.service, change.Name))
  if (shares.length === 0 || !change.after) return [change]
  const first = shares[0]!.file
  const byItem = Map.groupBy(shares, ({ service, caller }) => `${isExports ? nameKey(service) : caller.name}@${caller.peer}`)
  const fileOf = (name = '', peer = '') => byItem.get(`${name}@${peer}`)?.[0]!.file ?? first
  const itemsOf = ({ Sources = [], Services = [] }: Entry = {}): { file: string; item: Item }[] => [
    ...Sources.map(item => ({ file: fileOf(item.Name, item.Peer), item })),
    ...Services.flatMap(row =>
      Array.from(
        Map.groupBy(row.Consumers ?? [], each => fileOf(nameKey(row.Name ?? ''), each.Peer)),
        ([file, Consumers]) => ({ file, item: { ...row, Consumers } }),
      ),
    ),
  ]
  const entries = [change.before, change.after] as (Entry | undefined)[]
  const grouped = entries.map(entry => Map.groupBy(itemsOf(entry), each => each.file))
  const parts = [...new Set(shares.map(each => each.file))].flatMap(file => {
    const [before, after] = entries.map((entry, side) => {
      const items = { [isExports ? 'Services' : 'Sources']: grouped[side]!.get(file)?.map(each => each.item) ?? [] }
      return file === first ? entry && { ...entry, ...items } : items
    })
    return isSameJson(before, after) ? [] : { ...change, before, after, file, ...(file !== first && { Action: 'update', isPartial: true }) }
  })
  // A change that only reorders the items has no part.
  return parts.length > 0 ? parts : [change]
}
