/**
 * Selects the records of tokens and peerings that a restore leaves as they are. A credential that this cluster has deleted may have leaked,
 * and one that it has created may be the only one that works.
 */
import type { AclToken } from '../../../mesh/acl/records.ts'
import { serverTokenDescription } from '../../../mesh/acl/server-token.ts'
import type { StoredPeering, TrustBundle } from '../../../mesh/peering/peering.ts'
import { clusterIdentity, type FormerPeer } from '../catalog/departures.ts'
import { keys } from '../catalog/keys.ts'
import { keyInPartition } from '../store/partition-store.ts'
import { openPeeringAt, recordAt, type Records } from './credentials.ts'

export interface Comparison {
  present: Records
  saved: Records
  /** Takes the key of a credential (credentials.ts), and returns true if the store has newer knowledge of it than the backup. */
  isNewerHere: (key: string) => boolean
  /** True if the caller asks for the backup's credentials, although the store has newer knowledge. */
  withDeleted: boolean
}

/** Matches the keys of the records that belong to a peering, and captures its name. */
const ofPeering = /^(?:peering|trust-bundle|imported|imported-data|virtual-ip)\/([^/]+)/

const partitionPrefixOf = (key: string) => key.slice(0, key.length - keyInPartition(key).length)

/** Returns a predicate for the keys of those records. */
export function keptCredentials({ present, saved, isNewerHere, withDeleted }: Comparison): (key: string) => boolean {
  const ownerOf = ownersOfRecords(present, saved)
  const ofServers = tokensOfServers(present, saved)
  const decide = (key: string) => {
    if (ofServers.has(key)) return true
    if (!withDeleted) return isNewerHere(key)
    return keyInPartition(key).startsWith(keys.peering('')) && isNewerHere(key) && hasSamePartner(present, saved, key)
  }
  const decided = new Map<string, boolean>()
  const keeps = (key: string) => decided.getOrInsertComputed(key, decide)
  const keepsTokens = !withDeleted && present.keys().some(key => keyInPartition(key).startsWith(keys.aclToken('')) && isNewerHere(key))
  const rules = keepsTokens ? newAclRules(present, saved) : new Set()
  return key => {
    const owners = ownerOf(key)
    if (owners) return owners.some(keeps)
    // The restored shares of a name stay reserved for their owner in the backup. If it has none, the present reservation stays.
    if (keyInPartition(key).startsWith(keys.formerPeer('')))
      return (
        !withDeleted && recordAt<FormerPeer>(saved, key)?.cluster === undefined && recordAt<FormerPeer>(present, key)?.cluster !== undefined
      )
    return key === keys.aclBootstrap() ? keepsTokens && present.has(key) : rules.has(key)
  }
}

/** Returns the keys of the running servers' own management tokens that the backup lacks. A server creates its token only at startup. */
function tokensOfServers(present: Records, saved: Records): Set<string> {
  const under = (records: Records, prefix: string) => [...records.keys()].filter(key => key.startsWith(prefix))
  const descriptions = under(present, keys.server('')).map(key => serverTokenDescription(recordAt<{ node: string }>(present, key)!.node))
  if (descriptions.length === 0) return new Set()
  const secrets = new Set(under(saved, keys.aclToken('')).map(key => recordAt<AclToken>(saved, key)!.secretId))
  const isOwn = ({ description, secretId }: AclToken) => descriptions.includes(description) && !secrets.has(secretId)
  return new Set(under(present, keys.aclToken('')).filter(key => isOwn(recordAt<AclToken>(present, key)!)))
}

/** Returns a function that finds the keys of the tokens or the peering to which a record belongs, if it belongs to any. */
function ownersOfRecords(present: Records, saved: Records): (key: string) => string[] | undefined {
  const ofSecrets = new Map<string, string>()
  for (const records of [saved, present])
    for (const key of records.keys())
      if (keyInPartition(key).startsWith(keys.peering('')))
        ofSecrets.set(partitionPrefixOf(key) + keys.peeringSecrets(recordAt<StoredPeering>(records, key)!.id), key)
  return key => {
    const [own, prefix] = [keyInPartition(key), partitionPrefixOf(key)]
    const peer = ofPeering.exec(own)?.[1]
    if (peer) return [prefix + keys.peering(peer)]
    if (own.startsWith(keys.aclToken(''))) return [key]
    if (own.startsWith(keys.aclSecret('')))
      return [present, saved]
        .flatMap(records => recordAt<AclToken>(records, key) ?? [])
        .map(each => prefix + keys.aclToken(each.accessorId))
    return ofSecrets.has(key) ? [ofSecrets.get(key)!] : undefined
  }
}

/**
 * True if the backup's partner still has its peering. The present record then has the secrets that work, and lacks the certificates that
 * were removed. A guest counts as remaining while any peering has its name.
 */
function hasSamePartner(present: Records, saved: Records, key: string): boolean {
  const [now, before] = [openPeeringAt(present, key), openPeeringAt(saved, key)]
  if (!now || !before) return false
  const [own, other] = [present, saved].map(records => recordAt<TrustBundle>(records, partitionPrefixOf(key) + keys.trustBundle(now.name)))
  return before.guest !== undefined || (own !== undefined && other !== undefined && clusterIdentity(own) === clusterIdentity(other))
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
    for (const { name } of [present, saved].flatMap(records => recordAt<{ name: string }>(records, key) ?? [])) {
      kept.add(prefix + keys.aclName(kind, name))
      const rival = recordAt<{ id: string }>(saved, prefix + keys.aclName(kind, name))
      if (rival) kept.add(prefix + (kind === 'policy' ? keys.aclPolicy(rival.id) : keys.aclRole(rival.id)))
    }
  }
  return kept
}
