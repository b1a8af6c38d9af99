/**
 * Selects the tokens and peerings that a restore leaves as they are, if the backup is from this cluster's past. A credential that was
 * deleted since may have leaked, and one that was made since may be the only one that works.
 */
import { hasEnded, type StoredPeering } from '../../../mesh/peering/peering.ts'
import { keys } from '../catalog/keys.ts'
import { parseRecord } from '../store/large-records.ts'
import { keyInPartition } from '../store/partition-store.ts'

type Records = ReadonlyMap<string, { value: Uint8Array }>

const tokenPrefixes = [keys.aclToken(''), keys.aclSecret('')]
/** Matches the keys of the records that belong to a peering, and captures its name. */
const ofPeering = /^(?:peering|trust-bundle|imported|imported-data|virtual-ip)\/([^/]+)/

const partitionPrefixOf = (key: string) => key.slice(0, key.length - keyInPartition(key).length)

/** The fields of a peering, a former peer, a policy, a role or a reserved name. */
type Fields = Pick<StoredPeering, 'id' | 'name' | 'state' | 'guest'> & { cluster?: object }

function read(records: Records, key: string): Fields | undefined {
  const record = records.get(key)
  return record && (parseRecord(record.value) as Fields)
}

/** Returns a predicate for the keys of those records. `withDeleted` keeps only the guests, whose removed certificates never return. */
export function keptCredentials(present: Records, saved: Records, withDeleted: boolean): (key: string) => boolean {
  const guests = remainingGuests(present, saved)
  const rules = withDeleted ? new Set() : newAclRules(present, saved)
  return key => {
    const own = keyInPartition(key)
    const peer = ofPeering.exec(own)?.[1]
    if (withDeleted) return guests.has(peer ? partitionPrefixOf(key) + keys.peering(peer) : key)
    if (peer || [...tokenPrefixes, keys.peeringSecrets('')].some(prefix => own.startsWith(prefix))) return true
    // The restored shares of a deleted peer stay with that peer.
    if (own.startsWith(keys.formerPeer(''))) return read(present, key)?.cluster !== undefined
    return own === keys.aclBootstrap() ? present.has(key) : rules.has(key)
  }
}

/** Returns the keys of the backup's guests whose names still have a peering, and those of that peering's secrets. */
function remainingGuests(present: Records, saved: Records): Set<string> {
  const peerings = [...saved.keys()].filter(key => keyInPartition(key).startsWith(keys.peering('')))
  return new Set(
    peerings.flatMap(key => {
      const now = read(present, key)
      return now && !hasEnded(now) && read(saved, key)!.guest ? [key, partitionPrefixOf(key) + keys.peeringSecrets(now.id)] : []
    }),
  )
}

/**
 * Returns the keys of the policies and roles that were made since the backup, because the tokens may need them. They keep their names, so
 * a record that has such a name in the backup is not restored either.
 */
function newAclRules(present: Records, saved: Records): Set<string> {
  const kindOf = (key: string) => /^acl\/(policy|role)\//.exec(keyInPartition(key))?.[1] as 'policy' | 'role' | undefined
  const kept = new Set([...present.keys()].filter(key => kindOf(key) && !saved.has(key)))
  // The loop also visits the keys that it adds.
  for (const key of kept) {
    const [kind, prefix] = [kindOf(key), partitionPrefixOf(key)]
    if (!kind) continue
    for (const { name } of [present, saved].flatMap(records => read(records, key) ?? [])) {
      kept.add(prefix + keys.aclName(kind, name))
      const rival = read(saved, prefix + keys.aclName(kind, name))
      if (rival) kept.add(prefix + (kind === 'policy' ? keys.aclPolicy(rival.id) : keys.aclRole(rival.id)))
    }
  }
  return kept
}
