/**
 * What a cluster remembers of one service and partner, so that the files of `isthmus apply` open nothing that was revoked or has expired,
 * on whichever host they list it. Its revocations close calls, and the rest restricts only files. It is never deleted.
 */
import * as z from 'zod'
import { compareText } from '../../lib/collections/order.ts'
import { nameKey } from '../names/service-name.ts'
import { closes, type Revocation } from '../revocation/revocation.ts'
import type { RevocationChanges } from '../revocation/revocations.ts'

interface Expiry {
  caller: string
  /** A value of `for`. */
  ttl: string
  /** When it ends, counted from when it was first applied. */
  at: string
  /** The expiry that a command has set instead. It holds until a file applies another value. */
  renewedTo?: string | undefined
}

/** Callers are in lower case. */
export interface History {
  /** See `historyId`. */
  id: string
  /** True once any caller was revoked or has expired. */
  hasEnded: boolean
  /** The callers that files may still open: they were open at each revocation, or a command has opened them since. */
  exempt: string[]
  /** The callers that have left a single file. Listing them there again starts anew. */
  released: string[]
  /** The callers that a file has closed, which is no revocation, each with the expiry that it had then. */
  withdrawn: { caller: string; expiresAt?: string | undefined }[]
  expiries: Expiry[]
  /** The list stays when its last revocation is lifted, so that the index of the revocations never decreases. */
  revocations?: Revocation[] | undefined
  /** The revocations of release 0.6.0, until they are migrated (access/older-revocations.ts). */
  marks?: { caller: string; isRevoked: boolean }[] | undefined
}

/** A member of a service is shared by its export alone, so its history has only this caller. */
export const memberCaller = '*'

/** Stands for the ports of an import. A file that drops only `listen` closes them on all hosts, and keeps their caller. */
export const portCaller = 'the port'

export const historyId = (kind: 'share' | 'import', service: string, peer: string) => nameKey(`${kind} ${service}@${peer}`)

export function subjectOf(id: string): { kind: 'share' | 'import'; service: string; peer: string } {
  const [, kind, service = '', peer = ''] = /^(\w+) (.*)@(.*)$/s.exec(id) ?? []
  return { kind: kind === 'import' ? 'import' : 'share', service, peer }
}

export function emptyHistory(id: string): History {
  return { id, hasEnded: false, exempt: [], released: [], withdrawn: [], expiries: [] }
}

const name = z.string().min(1).max(600)
const subject = { id: name, caller: name }

/** The events that a run of `isthmus apply` reports, because no write of a config entry shows them. */
export const ReportedEvent = z.discriminatedUnion('kind', [
  z.object({ kind: z.literal('ended'), ...subject, stillOpen: z.array(z.string()) }),
  z.object({ kind: z.literal('withdrawn'), ...subject, expiresAt: name.optional() }),
  z.object({ kind: z.literal('released'), ...subject }),
  z.object({ kind: z.literal('expiry'), ...subject, ttl: name, at: name }),
])
export type ReportedEvent = z.infer<typeof ReportedEvent>

export type HistoryEvent =
  | ReportedEvent
  | { kind: 'opened'; id: string; caller: string; isByFile: boolean }
  | { kind: 'marked'; id: string; caller: string; isRevoked: boolean }
  | ({ kind: 'revised'; id: string } & RevocationChanges)

/** Repeating events changes nothing, because all lists are sorted or distinct. */
export function afterEvent(history: History, event: HistoryEvent): History {
  if (event.kind === 'revised') {
    const removed = new Set(event.removed.map(each => JSON.stringify(each)))
    const kept = history.revocations?.filter(each => !removed.has(JSON.stringify(each))) ?? []
    return { ...history, revocations: distinct([...kept, ...event.added]) }
  }
  const caller = nameKey(event.caller)
  const withoutCaller = (callers: readonly string[]) => callers.filter(each => each !== caller)
  const withCaller = (callers: string[]) => (callers.includes(caller) ? callers : sorted([...callers, caller]))
  const withdrawn = history.withdrawn.filter(each => each.caller !== caller)
  switch (event.kind) {
    case 'ended': {
      const exempt = event.stillOpen.map(nameKey).filter(each => !history.hasEnded || history.exempt.includes(each))
      return {
        ...history,
        hasEnded: true,
        exempt: sorted(withoutCaller(exempt)),
        released: withoutCaller(history.released),
        withdrawn: withdrawn.filter(each => each.caller !== portCaller),
      }
    }
    case 'marked': {
      const others = history.marks?.filter(each => each.caller !== event.caller) ?? []
      return { ...history, marks: sorted([...others, { caller: event.caller, isRevoked: event.isRevoked }]) }
    }
    case 'withdrawn':
      return { ...history, withdrawn: sorted([...withdrawn, { caller, ...(event.expiresAt && { expiresAt: event.expiresAt }) }]) }
    case 'released':
      return { ...history, released: withCaller(history.released) }
    case 'expiry': {
      const { at = event.at } = expiriesOf(history, caller).find(each => each.ttl === event.ttl) ?? {}
      const others = history.expiries.flatMap(each =>
        each.caller !== caller ? each : each.ttl === event.ttl ? [] : { caller, ttl: each.ttl, at: each.at },
      )
      const expiry = { caller, ttl: event.ttl, at, ...(event.at !== at && { renewedTo: event.at }) }
      return { ...history, expiries: sorted([...others, expiry]) }
    }
    case 'opened': {
      const startsAnew = !event.isByFile || history.released.includes(caller)
      return {
        ...history,
        exempt: history.hasEnded ? withCaller(history.exempt) : [],
        released: withoutCaller(history.released),
        withdrawn,
        expiries: history.expiries.filter(each => !startsAnew || each.caller !== caller),
      }
    }
  }
}

function distinct<Item>(items: readonly Item[]): Item[] {
  return [...new Map(items.map(each => [JSON.stringify(each), each])).values()]
}

/** Returns the events that store these changes. */
export function revisedEvents({ added, removed }: RevocationChanges): HistoryEvent[] {
  const [ofAdded, ofRemoved] = [added, removed].map(list => Map.groupBy(list, each => historyId(each.kind, each.service, each.peer)))
  const ids = new Set([...ofAdded!.keys(), ...ofRemoved!.keys()])
  return Array.from(ids, id => ({ kind: 'revised', id, added: ofAdded!.get(id) ?? [], removed: ofRemoved!.get(id) ?? [] }))
}

function sorted<Item>(items: Item[]): Item[] {
  return items.sort((a, b) => compareText(JSON.stringify(a), JSON.stringify(b)))
}

/** True if the caller falls under a revocation, or if the expiry with which it was withdrawn has passed. */
export function isBarred(history: History, caller: string, nowMs: number): boolean {
  const { expiresAt } = history.withdrawn.find(each => each.caller === nameKey(caller)) ?? {}
  return (history.hasEnded && !history.exempt.includes(nameKey(caller))) || hasPassed(expiresAt, nowMs)
}

/** No share can last for less than a second. */
export const hasPassed = (time: string | undefined, nowMs: number) => Date.parse(time ?? '') < nowMs + 1000

/** True if the caller has left a single file, and no command has revoked it. */
export function isReleased({ id, released, revocations = [] }: History, caller: string): boolean {
  return released.includes(nameKey(caller)) && !revocations.some(each => closes(each, { ...subjectOf(id), caller }))
}

export const isWithdrawn = (history: History, caller: string) => history.withdrawn.some(each => each.caller === nameKey(caller))

export const endOf = ({ at, renewedTo }: Expiry) => renewedTo ?? at

export const expiriesOf = (history: History, caller: string) => history.expiries.filter(each => each.caller === nameKey(caller))

/**
 * Returns the history after a restore: files may open only what both the replaced cluster and the backup allow. The withdrawals are those of
 * the backup, because they describe its config entries. The revocations of both stay. A revocation that was lifted since the
 * backup returns, because the backup's entries may still grant that call, on wider terms than the lift has.
 */
export function restoredHistory(present: History, saved = emptyHistory(present.id)): History {
  const ended = [present, saved].filter(each => each.hasEnded)
  const allow = (caller: string, { exempt, released }: History) => exempt.includes(caller) || released.includes(caller)
  const isKnown = ({ caller, ttl }: Expiry) => present.expiries.some(each => each.caller === caller && each.ttl === ttl)
  const revocations = distinct([...(saved.revocations ?? []), ...(present.revocations ?? [])])
  return {
    ...((present.revocations ?? saved.revocations) && { revocations }),
    id: present.id,
    hasEnded: ended.length > 0,
    exempt: ended[0]?.exempt.filter(caller => ended.every(each => each.exempt.includes(caller))) ?? [],
    released: present.released.filter(caller => !saved.hasEnded || allow(caller, saved)),
    withdrawn: saved.withdrawn,
    expiries: [...saved.expiries.filter(each => !isKnown(each)), ...present.expiries],
  }
}
