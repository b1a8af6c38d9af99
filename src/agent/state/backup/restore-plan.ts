/**
 * Decides which records a restore takes from an archive. Only a caller with the cluster key or a management token may replace the CA,
 * because any local user can send an archive, and every certificate depends on the CA. Peerings that lose their CA or their secrets need
 * new tokens.
 */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { filterInSlices } from '../../../lib/time/slices.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { floorPrefix } from '../store/store.ts'
import { belongsToStore } from './continued-indexes.ts'
import { generationIn } from '../catalog/generation.ts'
import { joinedRecords, recordsOfServers } from './joined-records.ts'
import { keys } from '../catalog/keys.ts'
import type { CaRoot } from '../catalog/records.ts'
import { managementPolicyId } from '../../../mesh/acl/builtin-policies.ts'
import { parseRecord } from '../store/large-records.ts'
import { keyInPartition, placeOf } from '../store/partition-store.ts'
import { guestNotes } from './guest-notes.ts'
import { credentialAmong, credentialAt, type Credentials, isOfFormerHolder } from './credentials.ts'
import { keptCredentials } from './kept-credentials.ts'
import { type BackupOrder, isSameCluster } from './lineage.ts'
import { isLocal } from './other-servers.ts'
import {
  caNote,
  type Compared,
  deletedCredentialNotes,
  isToken,
  modeNote,
  modeOf,
  openPeering,
  reopenedPeeringNotes,
  restoredPeerings,
  revertedAclNotes,
  takeoverNotes,
  tokenNotes,
} from './restore-notes.ts'
import { type PartitionOutcome, partitionOfKey, restoredPartitions } from './restored-partitions.ts'

export interface RestoreRequest extends Compared {
  /** Default: `newer`. */
  order?: BackupOrder
  /** The credentials that the two histories have had in common, if they have forked. */
  fork?: Credentials | undefined
  /** True if the caller asks for the tokens, peerings and partitions of the backup, also for those that were deleted since. */
  withDeleted?: boolean
}

export interface RestorePlan {
  /** Whether the restore changes the record at a key. False for current records that stay, and for saved ones that are not restored. */
  replaces: (key: string) => boolean
  /** False for a record of the archive that is not restored, although the current record with its key is deleted. */
  takes: (key: string) => boolean
  /** False for a partition that the restore leaves alone or deletes. */
  restoresPartition: (name: string) => boolean
  /** The backup's partitions that do not return. */
  omittedPartitions: string[]
  /** True if the store belongs to the backup's cluster after the restore. */
  hasCluster: boolean
  /** True if this server takes over the cluster from the server that made the backup, which may still be running. */
  isTakeover: boolean
  /** Notes for the caller on what was not restored, and what to do about it. */
  notes: AdviceText[]
  /** The parts that were not restored, as noun phrases. */
  missing: string[]
}

export const isCa = (key: string) => key.startsWith('ca/') || key.startsWith('ca-key/')
export const isHistory = (key: string) => keyInPartition(key).startsWith(keys.history(''))
const isAcl = (key: string) => keyInPartition(key).startsWith('acl/')
const isReservation = (key: string) => keyInPartition(key).startsWith(keys.virtualAddress(''))
const isPeeringSecret = (key: string) => keyInPartition(key).startsWith(keys.peeringSecrets(''))

const onlyWithKey = 'the caller has neither a management token nor the cluster key'

/** The key prefixes of most records. The plan does not depend on the contents of these records, so they are filtered out first. */
const bulk = /^(?:audit|kv|node|service|check|config|session|session-locks|floor|virtual-ip|imported|imported-data)\//

export const decidesPlan = ({ key }: { key: string }) => !bulk.test(keyInPartition(key))

export async function planRestore(whole: RestoreRequest): Promise<RestorePlan> {
  const saved = await filterInSlices(whole.saved, decidesPlan)
  const present = new Map((await filterInSlices(whole.present.values(), decidesPlan)).map(entry => [entry.key, entry]))
  const request = { ...whole, saved, present }
  const { closed, isTrusted, order = 'newer', fork = {}, withDeleted = false } = request
  const inBackup = new Map(saved.map(each => [each.key, each]))
  const sameCluster = isSameCluster(present, inBackup)
  const activeRoot = saved.find(({ key, value }) => key.startsWith(keys.caRoot('')) && (parseRecord(value) as CaRoot).active)
  const rootKey = activeRoot && keys.caKey((parseRecord(activeRoot.value) as CaRoot).id)
  const hasRootKey = saved.some(({ key }) => key === rootKey)
  // With a backup of the same cluster, the current CA stays: serial numbers must not repeat, and a newer root must not be lost.
  const takesCa = !sameCluster && isTrusted && hasRootKey
  // A server with an older data_dir of the same cluster may be given the backup of the server that replaced it. That is a takeover, too.
  const isTakeover =
    takesCa || (sameCluster && generationIn(inBackup.get(keys.generation())) > generationIn(present.get(keys.generation())))
  const isNewerHere = (key: string) => {
    if (order !== 'forked') return order === 'older'
    return ![credentialAmong(fork, key), credentialAt(inBackup, key)].includes(credentialAt(present, key))
  }
  const comparison = { present, saved: inBackup, isNewerHere, withDeleted }
  const [isKept, partitions] = [keptCredentials(comparison), restoredPartitions(comparison)]
  const outcomeAt = (key: string) => partitions.outcomeOf(partitionOfKey(key))
  const isRestored = (outcome: PartitionOutcome) => outcome === 'remaining' || outcome === 'replaced'
  const keepsTokens = order === 'older' && !withDeleted
  const lostTokens = [...closed.keys()].filter(key => isToken(key) && !present.has(key) && !keepsTokens && isRestored(outcomeAt(key)))
  // Keep the current ACL records if the caller may not replace them, or if tokens of the archive cannot be decrypted: restored policies
  // without their tokens would lock out every operator.
  const keepsAcl = !isTrusted || lostTokens.length > 0
  const savedMode = modeOf(inBackup.get(keys.aclMode()))
  // Only a new cluster adopts the saved ACL mode: it has none, and would otherwise expose data that ACLs protected. Later, only `isthmus
  // acl mode` changes the mode.
  const takesMode = !keepsAcl && !present.has(keys.aclMode()) && savedMode !== 'off'
  const takes = (key: string) => isRestored(outcomeAt(key)) && (!isPeeringSecret(key) || sameCluster || takesCa)
  const isEndedInBackup = (key: string) => {
    if (order === 'older' || !sameCluster || !isTrusted) return false
    if (keyInPartition(key).startsWith(keys.joinToken(''))) return present.has(key) && !isNewerHere(key)
    return /^(?:member|removed-node)\//.test(keyInPartition(key)) && inBackup.has(key.replace(keys.member(''), keys.removedNode('')))
  }
  const isOfNodes = takesCa ? () => false : joinedRecords([...saved, ...present.values()], await nodeRecords(whole), isEndedInBackup)
  const isOfServers = recordsOfServers(present.values())
  const replaces = (key: string) => {
    const outcome = outcomeAt(key)
    if (!isRestored(outcome)) return outcome === 'absent' && whole.present.has(key) && !key.startsWith(floorPrefix)
    // Each restored partition gets its management policy.
    if (placeOf(key)?.key === keys.aclPolicy(managementPolicyId) && !present.has(key)) return true
    if (belongsToStore(key) || (outcome === 'remaining' && isKept(key))) return false
    // Clients may hold the virtual addresses that were assigned after the backup.
    if (isReservation(key)) return inBackup.has(key)
    // Revocations belong to the CA that issued the certificates, and a restore of the same cluster removes none.
    if (key.startsWith(keys.revoked(''))) return takesCa || (sameCluster && order !== 'older' && isTrusted && !present.has(key))
    if (isOfFormerHolder(key)) return inBackup.has(key) && !(present.has(key) && isNewerHere(key))
    // backup.ts merges the earlier generations of one cluster.
    if (key.startsWith(keys.ancestor(''))) return takesCa
    // Histories are never replaced. kept-revocations.ts merges those of the archive into the present ones.
    if (isHistory(key)) return false
    // Ports that were used after the backup stay reserved.
    if (keyInPartition(key).startsWith(keys.portOwner(''))) return !present.has(key)
    // A drain belongs to present maintenance. Only a server that replaces another one needs those of the backup.
    if (keyInPartition(key).startsWith('drain/')) return order !== 'older' && !present.has(key)
    if (keyInPartition(key).startsWith('stop/')) return false
    // Audit records are only added, and only by a caller who may also replace the CA.
    if (keyInPartition(key).startsWith(keys.audit(''))) return isTrusted && !whole.present.has(key)
    if (
      isLocal(key) ||
      isOfNodes(key) ||
      isOfServers(key) ||
      isOfKubernetes(key) ||
      (limitsResources(key) && present.has(key)) ||
      (key === keys.aclMode() && !takesMode) ||
      key === keys.leader() ||
      key === keys.generation() ||
      (isCa(key) && !takesCa) ||
      (isAcl(key) && keepsAcl)
    )
      return false
    // Keep the current record if the saved one cannot be decrypted.
    return !(closed.has(key) && whole.present.has(key))
  }
  const notes: AdviceText[] = []
  const missing: string[] = []
  if (!sameCluster && !takesCa) {
    missing.push('the CA')
    notes.push(caNote(request, rootKey === undefined ? undefined : closed.get(rootKey)))
  }
  if (keepsAcl && (lostTokens.length > 0 || saved.some(({ key }) => isToken(key)))) {
    const why = lostTokens.length > 0 ? `their cluster key ${closed.get(lostTokens[0]!)} is not here` : onlyWithKey
    missing.push('ACL tokens and policies')
    notes.push(`ACL tokens and policies were not restored, because ${why}; those of this cluster stay.`)
  }
  const replaced = { ...request, saved: saved.filter(({ key }) => replaces(key) && isRestored(outcomeAt(key))) }
  notes.push(...partitions.notes, ...tokenNotes(replaced, replaces, sameCluster && order !== 'newer'))
  if (!withDeleted && order !== 'newer') notes.push(...deletedCredentialNotes(request, replaces, keepsAcl, partitions.omitted))
  notes.push(...modeNote(savedMode, modeOf(present.get(keys.aclMode())), takesMode))
  const remaining = new Set([...saved.map(({ key }) => key).filter(takes), ...[...present.keys()].filter(key => !replaces(key))])
  const names = replaced.saved.flatMap(record => {
    const peering = openPeering(record)
    return peering === undefined || peering.guest || remaining.has(peering.secretsKey) ? [] : peering.shown
  })
  if (names.length > 0) {
    missing.push('the secrets of peerings')
    notes.push(
      advised`These peerings need new tokens: ${names.join(', ')}. "${isthmus`peering read --name NAME`}" says which side has to generate it.`,
    )
  }
  if (sameCluster)
    notes.push(...reopenedPeeringNotes(replaced), ...guestNotes(restoredPeerings(request, replaces)), ...revertedAclNotes(replaced))
  if (takesCa) notes.push(...takeoverNotes(request))
  const restoresPartition = (name: string) => name === defaultPartition || isRestored(partitions.outcomeOf(name))
  const hasCluster = sameCluster || takesCa
  return { replaces, takes, restoresPartition, omittedPartitions: partitions.omitted, hasCluster, isTakeover, notes, missing }
}

function nodeRecords({ saved, present }: RestoreRequest): Promise<{ key: string; value: Uint8Array }[]> {
  return filterInSlices([...saved, ...present.values()], ({ key }) => keyInPartition(key).startsWith(keys.node('')))
}

/**
 * Records of pods and Services are derived from Kubernetes, and not restored. An old record could put a pod back into the permissive mode
 * `observe` after its namespace has left that mode.
 */
function isOfKubernetes(key: string): boolean {
  return /^(?:cluster-ip|service-route|pod|pod-ranges|external-name)\//.test(keyInPartition(key))
}

/**
 * True for records that restrict Kubernetes resources: suspensions of a peer, and the periods of shares. The resources are not in the
 * archive. If a restore deleted these records, the resources would share with a suspended peer again, or restart the period of a share.
 */
function limitsResources(key: string): boolean {
  return /^(?:suspension|share-period)\//.test(keyInPartition(key))
}
