/**
 * Decides which records a restore takes from an archive. Only a caller with the cluster key or a management token may replace the CA,
 * because any local user can send an archive, and every certificate depends on the CA. Peerings that lose their CA or their secrets need
 * new tokens.
 */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { filterInSlices } from '../../../lib/time/slices.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import { type AclMode, aclModes } from '../../../mesh/acl/settings.ts'
import type { StoredPeering } from '../../../mesh/peering/peering.ts'
import { floorPrefix, type Entry } from '../store/store.ts'
import { belongsToStore } from './continued-indexes.ts'
import { generationIn } from '../catalog/generation.ts'
import { joinedRecords, recordsOfServers } from './joined-records.ts'
import { keys } from '../catalog/keys.ts'
import type { CaRoot } from '../catalog/records.ts'
import type { Saved } from './saved-state.ts'
import { managementPolicyId } from '../../../mesh/acl/builtin-policies.ts'
import { keyInPartition, placeOf, storedKey } from '../store/partition-store.ts'
import { guestNotes, type RestoredPeering } from './guest-notes.ts'
import { keptCredentials } from './kept-credentials.ts'

export interface RestoreRequest {
  /** The archive's records, decrypted as far as possible. */
  saved: readonly Saved[]
  /** The records that could not be decrypted, with the ids of the keys that sealed them. */
  closed: ReadonlyMap<string, string>
  present: ReadonlyMap<string, Entry>
  /** True if the caller has the key of this cluster, or a management token. */
  isTrusted: boolean
  /** True if the backup is from this store's past, so that a record which only the backup has was deleted since. */
  isOfPast?: boolean
  /** True if the caller asks for the tokens and peerings of the backup, also for those that were deleted since. */
  withDeleted?: boolean
  keyFile: string
}

export interface RestorePlan {
  /** Whether the restore changes the record at a key. False for current records that stay, and for saved ones that are not restored. */
  replaces: (key: string) => boolean
  /** False for a record of the archive that is not restored, although the current record with its key is deleted. */
  takes: (key: string) => boolean
  /** True if this server takes over the cluster from the server that made the backup, which may still be running. */
  isTakeover: boolean
  /** Notes for the caller on what was not restored, and what to do about it. */
  notes: AdviceText[]
  /** The parts that were not restored, as noun phrases. */
  missing: string[]
}

export const isCa = (key: string) => key.startsWith('ca/') || key.startsWith('ca-key/')
export const isPartition = (key: string) => key.startsWith(keys.partition(''))
export const isHistory = (key: string) => keyInPartition(key).startsWith(keys.history(''))
const isLocal = (key: string) => key.startsWith('local/')
const isAcl = (key: string) => keyInPartition(key).startsWith('acl/')
const isToken = (key: string) => keyInPartition(key).startsWith(keys.aclToken(''))
const isReservation = (key: string) => keyInPartition(key).startsWith(keys.virtualAddress(''))
const isPeeringSecret = (key: string) => keyInPartition(key).startsWith(keys.peeringSecrets(''))

const maxNamedTokens = 20
const onlyWithKey = 'the caller has neither a management token nor the cluster key'

/** The key prefixes of most records. The plan does not depend on the contents of these records, so they are filtered out first. */
const bulk = /^(?:audit|kv|node|service|check|config|session|session-locks|floor|virtual-ip|imported|imported-data)\//

export async function planRestore(whole: RestoreRequest): Promise<RestorePlan> {
  const decides = ({ key }: { key: string }) => !bulk.test(keyInPartition(key))
  const saved = await filterInSlices(whole.saved, decides)
  const present = new Map((await filterInSlices(whole.present.values(), decides)).map(entry => [entry.key, entry]))
  const request = { ...whole, saved, present }
  const { closed, isTrusted, withDeleted = false } = request
  const sameCluster = clusterOf(saved.find(({ key }) => key === keys.caConfiguration())) === clusterOf(present.get(keys.caConfiguration()))
  const activeRoot = saved.find(({ key, value }) => key.startsWith(keys.caRoot('')) && (parse(value) as CaRoot).active)
  const rootKey = activeRoot && keys.caKey((parse(activeRoot.value) as CaRoot).id)
  const hasRootKey = saved.some(({ key }) => key === rootKey)
  // With a backup of the same cluster, the current CA stays: serial numbers must not repeat, and a newer root must not be lost.
  const takesCa = !sameCluster && isTrusted && hasRootKey
  const saves = saved.find(({ key }) => key === keys.generation())
  // A server with an older data_dir of the same cluster may be given the backup of the server that replaced it. That is a takeover, too.
  const isTakeover = takesCa || (sameCluster && generationIn(saves) > generationIn(present.get(keys.generation())))
  const isOfPast = request.isOfPast && !isTakeover
  const isKept = isOfPast ? keptCredentials(present, new Map(saved.map(each => [each.key, each])), withDeleted) : () => false
  const keepsTokens = isOfPast && !withDeleted
  const lostTokens = [...closed.keys()].filter(key => isToken(key) && !present.has(key) && !keepsTokens)
  // Keep the current ACL records if the caller may not replace them, or if tokens of the archive cannot be decrypted: restored policies
  // without their tokens would lock out every operator.
  const keepsAcl = !isTrusted || lostTokens.length > 0
  const savedMode = modeOf(saved.find(({ key }) => key === keys.aclMode()))
  // Only a new cluster adopts the saved ACL mode: it has none, and would otherwise expose data that ACLs protected. Later, only `isthmus
  // acl mode` changes the mode.
  const takesMode = !keepsAcl && !present.has(keys.aclMode()) && savedMode !== 'off'
  const takes = (key: string) => !isPeeringSecret(key) || sameCluster || takesCa
  const isOfNodes = takesCa ? () => false : joinedRecords([...saved, ...present.values()], await nodeRecords(whole))
  const isOfServers = recordsOfServers(present.values())
  const partitions = new Set(saved.map(({ key }) => key).filter(isPartition))
  const savedAddresses = new Set(saved.map(({ key }) => key).filter(isReservation))
  const replaces = (key: string) => {
    const place = placeOf(key)
    // A partition that the archive lacks is deleted entirely. Each partition that it has gets its management policy.
    if (place && !partitions.has(keys.partition(place.partition))) return whole.present.has(key) && !key.startsWith(floorPrefix)
    if (place && place.key === keys.aclPolicy(managementPolicyId) && !present.has(key)) return true
    if (belongsToStore(key) || (isKept(key) && (!place || present.has(keys.partition(place.partition))))) return false
    // Clients may hold the virtual addresses that were assigned after the backup.
    if (isReservation(key)) return savedAddresses.has(key)
    // Revocations belong to the CA that issued the certificates, and a restore of the same cluster removes none.
    if (key.startsWith(keys.revoked(''))) return takesCa || (isTakeover && isTrusted && !present.has(key))
    // Keys that were refused after the backup stay refused.
    if (keyInPartition(key).startsWith(keys.peerKeys(''))) return !present.has(key)
    // Histories are never replaced. backup.ts merges those of the archive into the present ones.
    if (isHistory(key)) return false
    // Ports that were used after the backup stay reserved.
    if (keyInPartition(key).startsWith(keys.portOwner(''))) return !present.has(key)
    // A drain belongs to present maintenance. Only a server that replaces another one needs those of the backup.
    if (keyInPartition(key).startsWith('drain/')) return !whole.isOfPast && !present.has(key)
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
  const replaced = { ...request, saved: saved.filter(({ key }) => replaces(key)) }
  if (keepsTokens) notes.push(...deletedCredentialNotes(request, replaces, keepsAcl))
  else if (!keepsAcl) notes.push(...tokenNotes(request, sameCluster))
  notes.push(...modeNote(savedMode, modeOf(present.get(keys.aclMode())), takesMode))
  const remaining = new Set([...saved.map(({ key }) => key).filter(takes), ...[...present.keys()].filter(key => !replaces(key))])
  const names = replaced.saved.flatMap(record => {
    const peering = openPeering(record)
    return peering === undefined || peering.guest || remaining.has(peering.secretsKey) ? [] : peering.shown
  })
  const deleted = [...present.keys()]
    .filter(key => isPartition(key) && !partitions.has(key))
    .map(key => key.slice(keys.partition('').length))
  if (deleted.length > 0)
    notes.push(`These partitions are not in the archive, and were deleted with all that was in them: ${deleted.join(', ')}.`)
  if (names.length > 0) {
    missing.push('the secrets of peerings')
    notes.push(
      advised`These peerings need new tokens: ${names.join(', ')}. "${isthmus`peering read --name NAME`}" says which side has to generate it.`,
    )
  }
  if (sameCluster)
    notes.push(...reopenedPeeringNotes(replaced), ...guestNotes(restoredPeerings(request, replaces)), ...revertedAclNotes(replaced))
  if (takesCa) notes.push(...takeoverNotes(request))
  const lost = await servicesOfOtherServers(request, whole.saved)
  if (lost.length > 0) {
    missing.push('the services of other servers')
    notes.push(
      `An archive contains the local services of only one server. Register these services with their own agent again, unless its configuration files do: ${lost.join(', ')}.`,
    )
  }
  return { replaces, takes, isTakeover, notes, missing }
}

function nodeRecords({ saved, present }: RestoreRequest): Promise<{ key: string; value: Uint8Array }[]> {
  return filterInSlices([...saved, ...present.values()], ({ key }) => keyInPartition(key).startsWith(keys.node('')))
}

/**
 * Lists the peerings, join tokens, members and service tokens to review, because a new server does not know what was revoked or used up
 * after the backup.
 */
function takeoverNotes({ saved }: RestoreRequest): AdviceText[] {
  const of = (prefix: string) => saved.filter(({ key }) => keyInPartition(key).startsWith(prefix))
  const joinTokens = of(keys.joinToken('')).map(
    ({ value }) => parse(value) as { id: string; uses: number; used: number; expiresAt: number },
  )
  const usable = joinTokens.filter(each => each.used < each.uses && each.expiresAt > Date.now()).map(each => each.id)
  const peerings = saved.flatMap(record => openPeering(record)?.shown ?? [])
  const hosts = of(keys.member('')).flatMap(({ value }) =>
    (parse(value) as { isServer?: boolean }).isServer ? [] : (parse(value) as { name: string }).name,
  )
  const note = (names: string[], what: string, command: AdviceText) =>
    names.length === 0 ? [] : [advised`${what}: ${listed(names, maxNamedTokens)}. For each that was removed since: ${command}`]
  return [
    ...note(peerings, 'Peerings of the backup', isthmus`peering offboard --name NAME`),
    ...note(usable, 'Join tokens of the backup that can be used', isthmus`join-token revoke ID`),
    ...note(hosts, 'Members of the backup', isthmus`evict NODE`),
    ...note(
      of(keys.aclToken(''))
        .filter(isWorkloadToken)
        .map(each => tokenNames([each])),
      'Service tokens of the backup',
      isthmus`evict ACCESSOR`,
    ),
  ]
}

const isWorkloadToken = ({ value }: { value: Uint8Array }) => Boolean((parse(value) as AclToken).serviceIdentities?.length)

/** Warns of ACL records that the restore reverts, which may then allow more. `tokenNotes` names the deleted tokens that return. */
function revertedAclNotes({ saved, present }: RestoreRequest): AdviceText[] {
  const names = saved.flatMap(({ key, value }) => {
    const kind = /^acl\/(token|policy|role|auth-method|binding-rule)\//.exec(keyInPartition(key))?.[1]
    const now = present.get(key)
    if (kind === undefined || (now ? value.equals(now.value) : kind === 'token')) return []
    const { name, id, accessorId } = parse(value) as { name?: string; id?: string; accessorId?: string }
    return `${kind} ${name ?? id ?? accessorId}`
  })
  return names.length === 0
    ? []
    : [
        advised`These ACL records are as in the backup again, and may allow more: ${names.slice(0, maxNamedTokens).join(', ')}. To see the changes and repeat them: ${isthmus`audit`}`,
      ]
}

/** Parses a peering record. Returns undefined for any other record, and for a peering that has ended. */
function openPeering(
  record: { key: string; value: Uint8Array } | undefined,
): { id: string; name: string; shown: string; secretsKey: string; guest: StoredPeering['guest'] } | undefined {
  if (record === undefined || !keyInPartition(record.key).startsWith(keys.peering(''))) return undefined
  const { state, id, name, guest } = parse(record.value) as StoredPeering
  if (state === 'DELETING' || state === 'TERMINATED') return undefined
  const partition = placeOf(record.key)?.partition
  if (partition === undefined) return { id, name, guest, shown: name, secretsKey: keys.peeringSecrets(id) }
  return { id, name, guest, shown: `${name} (partition ${partition})`, secretsKey: storedKey(partition, keys.peeringSecrets(id)) }
}

/**
 * Warns of deleted peerings that the restore brings back. Their peers can call the exported services at once, even if they have ended their
 * side.
 */
function reopenedPeeringNotes({ saved, present }: RestoreRequest): AdviceText[] {
  const names = saved.flatMap(record => {
    const peering = openPeering(record)
    return peering === undefined || openPeering(present.get(record.key))?.id === peering.id ? [] : peering.shown
  })
  if (names.length === 0) return []
  return [
    advised`Peerings that were deleted after the backup are back, and their peers may call what is exported to them: ${names.join(', ')}. For each that was revoked: ${isthmus`peering offboard --name NAME`}`,
  ]
}

/** Lists the tokens and peerings of the backup that were deleted or replaced since, and that the restore leaves out. */
function deletedCredentialNotes({ saved, present }: RestoreRequest, replaces: RestorePlan['replaces'], keepsAcl: boolean): AdviceText[] {
  const omitted = saved.filter(({ key }) => !replaces(key))
  const secretOf = (record: { value: Uint8Array } | undefined) => record && (parse(record.value) as AclToken).secretId
  const tokens = omitted.filter(each => !keepsAcl && isToken(each.key) && secretOf(each) !== secretOf(present.get(each.key)))
  const peerings = omitted.flatMap(record => {
    const peering = openPeering(record)
    return peering === undefined || openPeering(present.get(record.key))?.id === peering.id ? [] : peering.shown
  })
  if (tokens.length + peerings.length === 0) return []
  return [
    ...(tokens.length > 0 ? [`Tokens that were deleted after the backup stay deleted: ${tokenNames(tokens)}.`] : []),
    ...(peerings.length > 0 ? [`Peerings that were deleted after the backup stay deleted: ${listed(peerings, maxNamedTokens)}.`] : []),
    advised`To bring them back, and to delete the tokens and peerings that were made since: ${isthmus`snapshot restore FILE --with-deleted`}`,
    ...(peerings.length > 0
      ? [advised`An offboarded peer has ended its side, so it then also needs: ${isthmus`invite NAME --renew`}`]
      : []),
  ]
}

/** Pairs each peering of the backup with the present one of its name. */
function restoredPeerings({ saved, present }: RestoreRequest, replaces: RestorePlan['replaces']): RestoredPeering[] {
  const inBackup = new Map(saved.map(record => [record.key, record]))
  return [...new Set([...inBackup.keys(), ...present.keys()])].flatMap(key => {
    const [before, after] = [openPeering(present.get(key)), openPeering(inBackup.get(key))]
    const partition = placeOf(key)?.partition
    const name = (before ?? after)?.name
    return name === undefined
      ? []
      : { name, isKept: !replaces(key), flag: partition ? ['--partition', partition] : [], present: before, saved: after }
  })
}

/**
 * Lists, as `SERVICE on NODE`, the services of the servers other than the saved one. Live servers are omitted, because they know their
 * services.
 */
async function servicesOfOtherServers({ saved, present }: RestoreRequest, all: readonly Saved[]): Promise<string[]> {
  const own = saved.find(({ key }) => key === keys.localNode())
  const others = saved
    .filter(({ key }) => key.startsWith(keys.server('')) && !present.has(key))
    .map(({ value }) => parse(value) as { id: string; node: string })
    .filter(({ id }) => own && id !== (parse(own.value) as { id: string }).id)
  const prefixes = others.map(({ node }) => keys.service(node, ''))
  const services = await filterInSlices(all, ({ key }) => prefixes.some(prefix => key.startsWith(prefix)))
  return others.flatMap(({ node }) =>
    services
      .filter(({ key }) => key.startsWith(keys.service(node, '')) && key !== keys.service(node, 'consul'))
      .map(({ value }) => `${(parse(value) as { service: string }).service} on ${node}`),
  )
}

/**
 * Warns of changed tokens: callers whose tokens are gone are refused from now on, and tokens that were revoked after the backup are valid
 * again.
 */
function tokenNotes({ saved, closed, present }: RestoreRequest, sameCluster: boolean): AdviceText[] {
  const restored = new Map(saved.filter(({ key }) => isToken(key)).map(each => [each.key, each]))
  const own = [...present.values()].filter(({ key }) => isToken(key))
  const deleted = own.filter(({ key }) => !restored.has(key) && !closed.has(key))
  const added = [...restored.values()].filter(({ key }) => !present.has(key))
  const count = ({ length }: unknown[], whose: string) => `${length} of ${whose} ${length === 1 ? 'was' : 'were'}`
  const notes: AdviceText[] = []
  if (deleted.length > 0) {
    notes.push(
      `ACL tokens and policies were replaced by those of the archive: ${count(deleted, 'this cluster')} deleted, ${count(added, 'the archive')} added. Use a token of the archive, or the initial management token of the configuration.`,
    )
  }
  // Another cluster, such as a new one, does not know which tokens were made or revoked after the backup.
  if (!sameCluster) return notes
  if (deleted.length > 0) {
    notes.push(
      `Deleted tokens: ${tokenNames(deleted)}. A proxy that has one of them gets no new endpoints, routes or certificates until its token file has a valid one, and an Envoy or a mesh gateway also keeps its old access rules; "isthmus top" names these proxies.`,
    )
  }
  if (added.length > 0)
    notes.push(
      advised`Tokens that were deleted after the backup are valid again: ${tokenNames(added)}. For each that was revoked: ${isthmus`evict ACCESSOR`}`,
    )
  return notes
}

function tokenNames(records: readonly { value: Uint8Array }[]): string {
  const names = records.slice(0, maxNamedTokens).map(({ value }) => {
    const { accessorId, description, serviceIdentities = [] } = parse(value) as AclToken
    const facts = [
      ...serviceIdentities.map(({ serviceName }) => `service ${serviceName}`),
      ...(description ? [JSON.stringify(description)] : []),
    ]
    return facts.length === 0 ? accessorId : `${accessorId} (${facts.join(', ')})`
  })
  return `${names.join(', ')}${records.length > names.length ? ` and ${records.length - names.length} more` : ''}`
}

/** Returns a note if the ACL mode was restored, or is less strict than in the saved cluster. */
function modeNote(before: AclMode, present: AclMode, isTaken: boolean): AdviceText[] {
  if (isTaken) return [`The ACL mode is ${before}, as it was in the saved cluster: use the tokens of the archive.`]
  if (aclModes.indexOf(present) >= aclModes.indexOf(before)) return []
  return [advised`The ACL mode of the saved cluster was ${before}, and here it is ${present}; to change it: ${isthmus`acl mode ${before}`}`]
}

function modeOf(record: { value: Uint8Array } | undefined): AclMode {
  return (record && (parse(record.value) as { mode?: AclMode }).mode) ?? 'off'
}

function caNote({ isTrusted, keyFile }: RestoreRequest, keyId: string | undefined): AdviceText {
  const kept = 'The CA was not restored; this cluster keeps its own.'
  if (keyId !== undefined) {
    return advised`${kept} The archive is sealed with the cluster key ${keyId}, which is not in ${keyFile}: add it with "${isthmus`operator key import FILE`}", then repeat "${isthmus`snapshot restore FILE`}".`
  }
  if (isTrusted) return `${kept} The archive does not contain the key of its root.`
  return advised`${kept} Only a user who can read ${keyFile} may replace it: run "${isthmus`snapshot restore FILE`}" on this host as the agent's user or as root, or use a management token.`
}

export function clusterOf(record: { value: Uint8Array } | undefined): unknown {
  return record && (parse(record.value) as { clusterId?: string }).clusterId
}

function parse(value: Uint8Array): unknown {
  return JSON.parse(Buffer.from(value).toString())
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
