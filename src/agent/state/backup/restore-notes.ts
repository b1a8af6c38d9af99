/** Tells the operator what a restore has left out, and which credentials have returned or were deleted. */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import { type AclMode, aclModes } from '../../../mesh/acl/settings.ts'
import type { StoredPeering } from '../../../mesh/peering/peering.ts'
import { keys } from '../catalog/keys.ts'
import { parseRecord } from '../store/large-records.ts'
import { keyInPartition, placeOf, storedKey } from '../store/partition-store.ts'
import type { Entry } from '../store/store.ts'
import type { RestoredPeering } from './guest-notes.ts'
import type { Saved } from './saved-state.ts'

export interface Compared {
  /** The archive's records, decrypted as far as possible. */
  saved: readonly Saved[]
  /** The records that could not be decrypted, with the ids of the keys that sealed them. */
  closed: ReadonlyMap<string, string>
  present: ReadonlyMap<string, Entry>
  /** True if the caller has the key of this cluster, or a management token. */
  isTrusted: boolean
  keyFile: string
}

type Replaces = (key: string) => boolean

const maxNamedTokens = 20

export const isToken = (key: string) => keyInPartition(key).startsWith(keys.aclToken(''))

/**
 * Lists the peerings, join tokens, members and service tokens to review, because a new server does not know what was revoked or used up
 * after the backup.
 */
export function takeoverNotes({ saved }: Compared): AdviceText[] {
  const of = (prefix: string) => saved.filter(({ key }) => keyInPartition(key).startsWith(prefix))
  const joinTokens = of(keys.joinToken('')).map(
    ({ value }) => parseRecord(value) as { id: string; uses: number; used: number; expiresAt: number },
  )
  const usable = joinTokens.filter(each => each.used < each.uses && each.expiresAt > Date.now()).map(each => each.id)
  const peerings = saved.flatMap(record => openPeering(record)?.shown ?? [])
  const hosts = of(keys.member('')).flatMap(({ value }) =>
    (parseRecord(value) as { isServer?: boolean }).isServer ? [] : (parseRecord(value) as { name: string }).name,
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

const isWorkloadToken = ({ value }: { value: Uint8Array }) => Boolean((parseRecord(value) as AclToken).serviceIdentities?.length)

/** Warns of ACL records that the restore reverts, which may then allow more. `tokenNotes` names the deleted tokens that return. */
export function revertedAclNotes({ saved, present }: Compared): AdviceText[] {
  const names = saved.flatMap(({ key, value }) => {
    const kind = /^acl\/(token|policy|role|auth-method|binding-rule)\//.exec(keyInPartition(key))?.[1]
    const now = present.get(key)
    if (kind === undefined || (now ? value.equals(now.value) : kind === 'token')) return []
    const { name, id, accessorId } = parseRecord(value) as { name?: string; id?: string; accessorId?: string }
    return `${kind} ${name ?? id ?? accessorId}`
  })
  return names.length === 0
    ? []
    : [
        advised`These ACL records are as in the backup again, and may allow more: ${names.slice(0, maxNamedTokens).join(', ')}. To see the changes and repeat them: ${isthmus`audit`}`,
      ]
}

/** Parses a peering record. Returns undefined for any other record, and for a peering that has ended. */
export function openPeering(
  record: { key: string; value: Uint8Array } | undefined,
): { id: string; name: string; shown: string; secretsKey: string; guest: StoredPeering['guest'] } | undefined {
  if (record === undefined || !keyInPartition(record.key).startsWith(keys.peering(''))) return undefined
  const { state, id, name, guest } = parseRecord(record.value) as StoredPeering
  if (state === 'DELETING' || state === 'TERMINATED') return undefined
  const partition = placeOf(record.key)?.partition
  if (partition === undefined) return { id, name, guest, shown: name, secretsKey: keys.peeringSecrets(id) }
  return { id, name, guest, shown: `${name} (partition ${partition})`, secretsKey: storedKey(partition, keys.peeringSecrets(id)) }
}

/**
 * Warns of deleted peerings that the restore brings back. Their peers can call the exported services at once, even if they have ended their
 * side.
 */
export function reopenedPeeringNotes({ saved, present }: Compared): AdviceText[] {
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
export function deletedCredentialNotes(
  { saved, present }: Compared,
  replaces: Replaces,
  keepsAcl: boolean,
  partitions: readonly string[],
): AdviceText[] {
  const omitted = saved.filter(({ key }) => !replaces(key))
  const secretOf = (record: { value: Uint8Array } | undefined) => record && (parseRecord(record.value) as AclToken).secretId
  const tokens = omitted.filter(each => !keepsAcl && isToken(each.key) && secretOf(each) !== secretOf(present.get(each.key)))
  const peerings = omitted.flatMap(record => {
    const peering = openPeering(record)
    return peering === undefined || openPeering(present.get(record.key))?.id === peering.id ? [] : peering.shown
  })
  if (tokens.length + peerings.length + partitions.length === 0) return []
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
export function restoredPeerings({ saved, present }: Compared, replaces: Replaces): RestoredPeering[] {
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
 * Warns of changed tokens: callers whose tokens are gone are refused from now on, and tokens that were revoked after the backup are valid
 * again. Only a later state of the backup's cluster knows which tokens those are.
 */
export function tokenNotes({ saved, closed, present }: Compared, replaces: Replaces, isLaterState: boolean): AdviceText[] {
  const restored = new Map(saved.filter(({ key }) => isToken(key)).map(each => [each.key, each]))
  const own = [...present.values()].filter(({ key }) => isToken(key) && replaces(key))
  const deleted = own.filter(({ key }) => !restored.has(key) && !closed.has(key))
  const added = [...restored.values()].filter(({ key }) => !present.has(key))
  const count = ({ length }: unknown[], whose: string) => `${length} of ${whose} ${length === 1 ? 'was' : 'were'}`
  const notes: AdviceText[] = []
  if (deleted.length > 0) {
    notes.push(
      `ACL tokens and policies were replaced by those of the archive: ${count(deleted, 'this cluster')} deleted, ${count(added, 'the archive')} added. Use a token of the archive, or the initial management token of the configuration.`,
    )
  }
  if (!isLaterState) return notes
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
    const { accessorId, description, serviceIdentities = [] } = parseRecord(value) as AclToken
    const facts = [
      ...serviceIdentities.map(({ serviceName }) => `service ${serviceName}`),
      ...(description ? [JSON.stringify(description)] : []),
    ]
    return facts.length === 0 ? accessorId : `${accessorId} (${facts.join(', ')})`
  })
  return `${names.join(', ')}${records.length > names.length ? ` and ${records.length - names.length} more` : ''}`
}

/** Returns a note if the ACL mode was restored, or is less strict than in the saved cluster. */
export function modeNote(before: AclMode, present: AclMode, isTaken: boolean): AdviceText[] {
  if (isTaken) return [`The ACL mode is ${before}, as it was in the saved cluster: use the tokens of the archive.`]
  if (aclModes.indexOf(present) >= aclModes.indexOf(before)) return []
  return [advised`The ACL mode of the saved cluster was ${before}, and here it is ${present}; to change it: ${isthmus`acl mode ${before}`}`]
}

export function modeOf(record: { value: Uint8Array } | undefined): AclMode {
  return (record && (parseRecord(record.value) as { mode?: AclMode }).mode) ?? 'off'
}

export function caNote({ isTrusted, keyFile }: Compared, keyId: string | undefined): AdviceText {
  const kept = 'The CA was not restored; this cluster keeps its own.'
  if (keyId !== undefined) {
    return advised`${kept} The archive is sealed with the cluster key ${keyId}, which is not in ${keyFile}: add it with "${isthmus`operator key import FILE`}", then repeat "${isthmus`snapshot restore FILE`}".`
  }
  if (isTrusted) return `${kept} The archive does not contain the key of its root.`
  return advised`${kept} Only a user who can read ${keyFile} may replace it: run "${isthmus`snapshot restore FILE`}" on this host as the agent's user or as root, or use a management token.`
}
