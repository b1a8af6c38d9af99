/**
 * Lists which stored records are audited, and how. A write is not audited if the row's `value` function returns the same result before and
 * after it. Secrets in that result are hidden later (redact.ts).
 */
import type { Revocation } from '../../../mesh/revocation/revocation.ts'
import { revokedCallsText } from '../../../mesh/access/revocation-text.ts'
import { hash } from 'node:crypto'
import { isObject, wireName } from '../../../lib/shape.ts'
import { fingerprintOf } from '../../../lib/tls/fingerprint.ts'
import { configEntryKinds, type ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { keys } from '../catalog/keys.ts'
import { encodeConfigEntry } from '../../../wire/views/config-entry-json.ts'
import type { Guest } from '../../../mesh/peering/guest.ts'
import { callerText } from '../../../mesh/access/access-text.ts'
import { isInAuditMode } from '../../../mesh/authorization/intention-sources.ts'
import { ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { isStrictDenial } from '../../../mesh/sharing/share-state.ts'

export type Stored = Record<string, unknown>

export interface Subject {
  prefix: string
  kind: string
  /** Each group has its own retention limit. */
  group: string
  /** Selects the records that this row covers. Default: all records under the prefix. */
  applies?: (stored: Stored) => boolean
  /**
   * True for a record that is only marked as deleted until its data is removed. Setting the mark is audited as the deletion; the later
   * removal is not audited.
   */
  isDeleted?: (stored: Stored) => boolean
  value: (stored: Stored) => object
}

const configGroups: Record<string, string> = {
  'service-intentions': 'intentions',
  'exported-services': 'exports',
  'imported-services': 'imports',
  'sameness-group': 'exports',
}

/** The first row that matches a record applies. */
export const subjects: readonly Subject[] = [
  ...Object.keys(configEntryKinds).map(kind => ({
    prefix: keys.configEntry(kind, ''),
    kind,
    group: configGroups[kind] ?? 'config',
    value: configEntry,
  })),
  {
    prefix: keys.history(''),
    kind: 'revocation',
    group: 'revocations',
    applies: ({ revocations }) => revocations !== undefined,
    isDeleted: ({ revocations = [] }) => (revocations as Revocation[]).length === 0,
    value: ({ revocations }) => ({ Revoked: [...new Set((revocations as Revocation[]).map(revokedCallsText))] }),
  },
  { prefix: keys.suspension(''), kind: 'suspension', group: 'exports', value: only('services', 'since') },
  { prefix: 'drain/', kind: 'drain', group: 'cluster', value: ({ services = ['*'] }) => ({ Services: services }) },
  {
    prefix: keys.peering(''),
    kind: 'peering',
    group: 'peerings',
    isDeleted: ({ state }) => state === 'DELETING',
    value: stored => ({
      ...only('id', 'state', 'hold', 'meta', 'peerId', 'peerServerName', 'manualServerAddresses')(stored),
      ...(isObject(stored['guest']) && { Guest: guestCredentials(stored['guest'] as Guest) }),
    }),
  },
  {
    prefix: keys.peerKeys(''),
    kind: 'peer-keys',
    group: 'peerings',
    applies: ({ copy, refused }) => copy !== undefined || (refused as string[]).length > 0,
    value: only('copy', 'refused'),
  },
  { prefix: keys.peeringSecrets(''), kind: 'peering-token', group: 'peerings', value: peeringToken },
  {
    prefix: keys.trustBundle(''),
    kind: 'peer-ca',
    group: 'peer-cas',
    // A guest (a partner that calls with client certificates) has an empty bundle.
    applies: ({ rootPems }) => (rootPems as string[]).length > 0,
    value: ({ trustDomain, rootPems }) => ({ TrustDomain: trustDomain, Roots: (rootPems as string[]).map(fingerprint) }),
  },
  {
    prefix: keys.aclToken(''),
    kind: 'login',
    group: 'logins',
    applies: ({ authMethod }) => Boolean(authMethod),
    value: except('secretId'),
  },
  { prefix: keys.aclToken(''), kind: 'token', group: 'tokens', value: except('secretId') },
  { prefix: keys.aclPolicy(''), kind: 'policy', group: 'acl', value: except() },
  { prefix: keys.aclRole(''), kind: 'role', group: 'acl', value: except() },
  {
    prefix: keys.aclAuthMethod(''),
    kind: 'auth-method',
    group: 'acl',
    value: stored => ({ ...except('config')(stored), SecretConfig: stored['config'] }),
  },
  { prefix: keys.aclBindingRule(''), kind: 'binding-rule', group: 'acl', value: except() },
  {
    prefix: keys.joinToken(''),
    kind: 'join-token',
    group: 'joins',
    value: stored => (stored['services'] ? except('digest', 'node') : except('digest'))(stored),
  },
  {
    prefix: keys.member(''),
    kind: 'node',
    group: 'joins',
    applies: ({ isServer }) => !isServer,
    isDeleted: ({ isAbsent }) => Boolean(isAbsent),
    value: stored => ({ ...only('id', 'name')(stored), ...(stored['state'] === 'left' && { Left: true }) }),
  },
  { prefix: keys.aclMode(), kind: 'acl-mode', group: 'cluster', value: only('mode') },
  { prefix: keys.caConfiguration(), kind: 'ca-config', group: 'cluster', value: only('provider', 'config', 'forceWithoutCrossSigning') },
  {
    prefix: keys.caRoot(''),
    kind: 'ca-root',
    group: 'cluster',
    value: stored => ({
      ...only('id', 'active', 'isStaged', 'notAfter', 'privateKeyType', 'privateKeyBits')(stored),
      ...(Array.isArray(stored['issuerChain']) && { Issuer: fingerprint(String(stored['issuerChain'][0])) }),
    }),
  },
  { prefix: keys.partition(''), kind: 'partition', group: 'cluster', isDeleted: ({ deletedAt }) => Boolean(deletedAt), value: except() },
  { prefix: keys.restore(), kind: 'restore', group: 'cluster', value: except() },
  {
    prefix: keys.rollback(''),
    kind: 'etcd-rollback',
    group: 'cluster',
    value: stored => ({
      ...only('atMs', 'tokens')(stored),
      Reopened: (stored['revocations'] as { revocation: Revocation }[]).map(each => revokedCallsText(each.revocation)),
    }),
  },
]

function configEntry(stored: Stored): object {
  const { Kind: _kind, Name: _name, ...entry }: Stored = { ...encodeConfigEntry(stored as ConfigEntry) }
  // In audit mode, a strict denial differs from an ordinary one, although the API shows both alike.
  const intentions = stored as ServiceIntentions
  const revoked = intentions.kind === 'service-intentions' && isInAuditMode(intentions) ? intentions.sources.filter(isStrictDenial) : []
  return revoked.length > 0 ? { ...entry, Revoked: revoked.map(callerText) } : entry
}

/** The secret is included so that generating a new token counts as a change. It is redacted later. */
function peeringToken({ role, establishment, stream }: Stored): object {
  const isUnused = role === 'acceptor' ? establishment !== undefined : stream === undefined
  return { Role: role, State: isUnused ? 'unused' : 'redeemed', Secret: establishment ?? stream }
}

/** SHA-256 of the certificate. */
function fingerprint(pem: string): string {
  return hash('sha256', Buffer.from(pem.replaceAll(/-----[A-Z ]+-----/g, ''), 'base64'))
}

function only(...names: string[]): Subject['value'] {
  return stored => inApiCase(Object.entries(stored).filter(([key]) => names.includes(key)))
}

function except(...names: string[]): Subject['value'] {
  return stored => inApiCase(Object.entries(stored).filter(([key]) => key !== 'hash' && !names.includes(key)))
}

/** Converts field names to the API's case. Keys inside `meta` and `config` are chosen by the user, and stay unchanged. */
function inApiCase(members: [string, unknown][]): object {
  const convert = (value: unknown): unknown =>
    Array.isArray(value) ? value.map(convert) : isObject(value) ? inApiCase(Object.entries(value)) : value
  return Object.fromEntries(members.map(([key, value]) => [wireName(key), key === 'meta' || key === 'config' ? value : convert(value)]))
}

/** Certificates are named by the fingerprints that `guest read` shows. */
function guestCredentials({ cas, callers }: Guest): object {
  const Callers = callers.map(each => [each.name, [...each.certificates.map(fingerprintOf), ...each.subjectAltNames]])
  return { CAs: cas.map(fingerprintOf), Callers: Object.fromEntries(Callers) }
}
