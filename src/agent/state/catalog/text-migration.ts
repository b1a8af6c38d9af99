/** The migration to format 11 of facts that formats before 10 stored only in a sentence. */
import { tryParseJson } from '../../../lib/text/try-parse-json.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import type { HealthCheck } from '../../../mesh/catalog/check.ts'
import type { StoredValue } from '../store/migration.ts'
import { keyInPartition } from '../store/partition-store.ts'

/** The causes of the checks that are not run again. Every other check gets its cause at its next run. */
const causesByOutput = new Map([
  ['The pod is not ready', 'pod-not-ready'],
  ['The pod is terminating, and still serves', 'pod-serving'],
  ['The proxy has closed its connection', 'proxy-left'],
])

export function migrateCheck(entry: StoredValue): StoredValue {
  if (!keyInPartition(entry.key).startsWith('check/')) return entry
  const check = tryParseJson(Buffer.from(entry.value).toString()) as Partial<HealthCheck> | undefined
  const kind = check?.cause ? undefined : causesByOutput.get(check?.output ?? '')
  const accessorId = check?.accessorId ? undefined : /^Registered with the token (.+)$/.exec(check?.notes ?? '')?.[1]
  if (!kind && !accessorId) return entry
  return { ...entry, value: Buffer.from(JSON.stringify({ ...check, ...(kind && { cause: { kind } }), ...(accessorId && { accessorId }) })) }
}

/** The store's migration sees tokens only sealed, so this runs when a token is loaded. The token's next write stores the result. */
export function migrateToken(token: AclToken): AclToken {
  const { description, joinTokenId, joinedHost, loginMeta } = token
  const [, pod, uid] = /\{"pod":"([^"]+)","uid":"([^"]+)"\}/.exec(description) ?? []
  const found = {
    joinTokenId: joinTokenId ?? /^enrolled with the join token ([^,]+)/.exec(description)?.[1],
    joinedHost: joinedHost ?? / of "isthmus up" on (\S+)$/.exec(description)?.[1],
    loginMeta: loginMeta ?? (pod && uid ? { pod, uid } : undefined),
  }
  return { ...token, ...Object.fromEntries(Object.entries(found).filter(([, value]) => value !== undefined)) }
}
