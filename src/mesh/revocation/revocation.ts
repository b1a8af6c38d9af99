/**
 * A revocation closes calls, whatever the config entries allow. `unshare`, `unimport` and `offboard` store revocations, and only a command
 * that names one lifts it.
 */
import type { IntentionSource } from '../config/intention-entry.ts'
import { coversService } from '../names/imported-hosts.ts'
import { isSameName } from '../names/service-name.ts'

/** A set of calls. Any name may be `*`, and the service of an import may end in `*`. Only an import can have the peer `*`. */
export interface Calls {
  /** In lower case. */
  service: string
  /** For a share, this is the caller's `originKey`, which is empty for a caller of this partition. */
  peer: string
  caller: string
}

/** A call to a local service (`share`), or a local call to a peer's service (`import`). A wildcard stands for the names that nothing lists. */
export interface Call extends Calls {
  kind: 'share' | 'import'
}

export interface FormerTerms extends Pick<IntentionSource, 'permissions' | 'limits' | 'expiresAt'> {
  /** Set if the caller had these terms by a wildcard, and not by a share of its own. */
  isInherited?: boolean | undefined
}

export interface Revocation extends Call {
  /** The calls within a wildcard that stay open: they had a share of their own, or a command has lifted the revocation for them. */
  except?: Calls[] | undefined
  /** The calls that the command named, if it named more than these. `unshare api --with acme` revokes each caller that had access. */
  scope?: Calls | undefined
  /** The restrictions of the revoked share. Absent if it had none. Releases up to 0.6.0 did not store them. */
  former?: FormerTerms | 'unknown' | undefined
  /** Set if a wildcard, a group, a route or the default policy still admitted the call when it was revoked. */
  isOverriding?: boolean | undefined
  by?: string | undefined
  /** In RFC 3339. */
  at?: string | undefined
}

/** Callers are compared exactly, because identities are case-sensitive. */
export function covers(wide: Calls, calls: Calls): boolean {
  return (wide.caller === '*' || wide.caller === calls.caller) && coversTarget(wide, calls)
}

/** Like a denial, a revocation ignores the case of its caller. */
export function coversAnyCase(wide: Calls, calls: Calls): boolean {
  return (wide.caller === '*' || isSameName(wide.caller, calls.caller)) && coversTarget(wide, calls)
}

function coversTarget(wide: Calls, { peer, service }: Calls): boolean {
  return (wide.peer === peer || wide.peer === '*') && coversService(wide.service, service)
}

export function closes(revocation: Pick<Revocation, keyof Calls | 'except'>, call: Calls): boolean {
  return coversAnyCase(revocation, call) && !revocation.except?.some(each => covers(each, call))
}

/** Returns the restrictions of the call's own share, if the revocation has removed one. */
export function ownFormerTerms(revocation: Revocation | undefined, call: Calls): FormerTerms | undefined {
  const former = revocation && covers(call, revocation) ? revocation.former : undefined
  return former === 'unknown' || former?.isInherited ? undefined : former
}

/** Returns the calls that are in both sets, with the caller's spelling of `b`. */
export function commonCalls(a: Calls, b: Calls): Calls | undefined {
  const common = {
    service: coversService(a.service, b.service) ? b.service : a.service,
    peer: b.peer === '*' ? a.peer : b.peer,
    caller: b.caller === '*' ? a.caller : b.caller,
  }
  return coversAnyCase(a, common) && covers(b, common) ? common : undefined
}

export function callsOf({ service, peer, caller }: Calls): Calls {
  return { service, peer, caller }
}

export function callKey({ kind, service, peer, caller }: Call): string {
  return JSON.stringify([kind, service, peer, caller])
}

/** Sorts wider calls before the calls that they cover. */
export function widestFirst(a: Calls, b: Calls): number {
  const rank = (name: string) => (name.endsWith('*') ? name.length : Number.MAX_SAFE_INTEGER)
  return rank(a.peer) - rank(b.peer) || rank(a.service) - rank(b.service) || rank(a.caller) - rank(b.caller)
}

/**
 * Returns what remains of a revocation after a command has named the `lifted` calls. The command must name the revocation, or a part of it.
 *
 * For example, `share api --with web@acme` ends a revocation of api for web, and becomes an exception of a revocation of api for `*@acme`.
 * `share api --with '*@acme'` leaves web revoked, whether that revocation is for api (narrower) or for all services (overlapping).
 */
export function afterLift(revocation: Revocation, lifted: Calls): Revocation | undefined {
  if (!coversAnyCase(revocation.scope ?? revocation, lifted)) return revocation
  if (covers(lifted, revocation)) return undefined
  const common = commonCalls(revocation, lifted)
  if (!common || !closes(revocation, common)) return revocation
  return { ...revocation, except: [...(revocation.except ?? []).filter(each => !covers(common, each)), common] }
}

/** Returns, for example, "revoked by alice at 2027-01-10T08:00:00Z". */
export function revokedText({ by, at }: Pick<Revocation, 'by' | 'at'>): string {
  return ['revoked', by && `by ${by}`, at && `at ${at}`].filter(Boolean).join(' ')
}
