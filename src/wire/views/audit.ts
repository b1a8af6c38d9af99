/** The records of the audit log, as GET /v1/isthmus/audit returns them. The browser's bundle contains this file, so it imports nothing. */

export const auditPath = '/v1/isthmus/audit'

/** A command under sudo sends the name of the invoking user in this header, percent-encoded. */
export const claimedUserHeader = 'x-isthmus-claimed-user'

/** A step of `isthmus apply` sends the path of its file in this header, percent-encoded. */
export const claimedFileHeader = 'x-isthmus-claimed-file'

/** A step that shares a service also sends the listed value of `for`, so that the cluster remembers when that value ends. */
export const claimedLifetimeHeader = 'x-isthmus-claimed-lifetime'

export type Claims = Partial<Record<'claimedUser' | 'claimedFile' | 'claimedLifetime', string | undefined>>

export function claimHeaders({ claimedUser, claimedFile, claimedLifetime }: Claims = {}) {
  return {
    ...(claimedUser && { [claimedUserHeader]: encodeURIComponent(claimedUser) }),
    ...(claimedFile && { [claimedFileHeader]: encodeURIComponent(claimedFile) }),
    ...(claimedLifetime && { [claimedLifetimeHeader]: encodeURIComponent(claimedLifetime) }),
  }
}

/** Who made a change. All fields are absent if a server made it on its own. */
export interface AuditActor {
  /** Absent for an actor without an ACL token. */
  AccessorID?: string
  /**
   * The token's description or identities at the time of the change. Without a token: the join token, login, peer, node or Kubernetes
   * resource.
   */
  Name?: string
  /** The local user behind sudo. The command states it and nothing verifies it, so any client can send any name. */
  ClaimedUser?: string
  /** The file of `isthmus apply` that lists the change. It is the client's claim, too. */
  ClaimedFile?: string
  /** The client's address, or the node whose agent relayed the request. */
  From?: string
  /** The HTTP method and the route's pattern. The URL is not recorded, because it could contain a secret. */
  Request?: string
}

export interface AuditRecord {
  /** Unique id of the record, which a restore preserves. */
  ID: string
  /** The index of the write. Records of one transaction share it. */
  Index: number
  /** RFC 3339. */
  Time: string
  Server: string
  Actor: AuditActor
  /** The actor's operation, such as `peering delete` or `share renewal`. Absent for a server's housekeeping. */
  Operation?: string | undefined
  /** The effect on the object that `Kind` and `Name` identify. */
  Action: 'create' | 'update' | 'delete'
  Kind: string
  Name: string
  Before?: unknown
  After?: unknown
  /** The parts that were left out of `Before` and `After` because of their size. */
  Omitted?: 'unchanged' | 'all'
}

const anonymousAccessorId = '00000000-0000-0000-0000-000000000002'
const anonymous = 'a client without an ACL token'

/** Names the changed object. A token's name is only its id, so its description follows. */
export function subjectText({ Kind, Name, Before, After }: AuditRecord): string {
  const value = After ?? Before
  const description = ['token', 'login', 'join-token'].includes(Kind) && isRecord(value) && value['Description']
  return `${Kind} ${Name}${typeof description === 'string' && description !== '' ? ` (${description})` : ''}`
}

export function actorText(actor: AuditActor): string {
  const { ClaimedUser: user, ClaimedFile: file } = actor
  return `${verifiedText(actor)}${user ? `, claiming to be the user ${user}` : ''}${file ? `, applying ${JSON.stringify(file)}` : ''}`
}

function verifiedText({ AccessorID, Name, From }: AuditActor): string {
  if (AccessorID === undefined) return Name ?? (From === undefined ? 'the server' : anonymous)
  if (AccessorID === anonymousAccessorId) return anonymous
  return `token ${AccessorID.slice(0, 8)}${Name ? ` (${Name})` : ''}`
}

/** Returns both values without the members and list elements that they have in common. A list that was only reordered stays whole. */
export function changedParts(before: unknown, after: unknown): [unknown, unknown] {
  if (JSON.stringify(before) === JSON.stringify(after)) return [undefined, undefined]
  if (Array.isArray(before) && Array.isArray(after)) {
    const [removed, added] = [without(before, after), without(after, before)]
    return removed.length + added.length === 0 ? [before, after] : [removed, added]
  }
  if (!isRecord(before) || !isRecord(after)) return [before, after]
  const parts = Object.keys({ ...before, ...after }).map(key => [key, changedParts(before[key], after[key])] as const)
  const side = (i: number) => Object.fromEntries(parts.flatMap(([key, both]) => (both[i] === undefined ? [] : [[key, both[i]]])))
  return [side(0), side(1)]
}

/** One line for each removed (`-`) and added (`+`) member or list element. */
export function changeLines({ Before, After, Omitted }: Pick<AuditRecord, 'Before' | 'After' | 'Omitted'>): string[] {
  if (Omitted === 'all') return ['(too large to record)']
  // Nested members are named by their path, so that a list from which nothing was removed is not shown as an empty one.
  const lines = (sign: string, side: unknown, path = ''): string[] =>
    Object.entries(side ?? {}).flatMap(([key, value]) =>
      isRecord(value) ? lines(sign, value, `${path}${key}.`) : [value].flat().map(each => `${sign} ${path}${key}: ${JSON.stringify(each)}`),
    )
  const [before, after] = changedParts(Before, After)
  return before === undefined && after === undefined ? ['(a hidden value changed)'] : [...lines('-', before), ...lines('+', after)]
}

function without(list: unknown[], others: unknown[]): unknown[] {
  const known = new Set(others.map(each => JSON.stringify(each)))
  return list.filter(each => !known.has(JSON.stringify(each)))
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
