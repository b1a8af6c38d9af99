/**
 * Records ACL denials, including the requests that the mode `report` lets pass but would deny. Each distinct denial is stored once, with a
 * count. If a caller lacks one permission for more than `limits.names` names, those entries merge into one for all names, so that reading
 * long lists without permission cannot fill the memory.
 */
import type { Clock } from '../../../lib/clock.ts'
import { RecentMap } from '../../../lib/collections/recent-map.ts'
import type { Logger } from '../../../lib/log.ts'
import { anonymousAccessorId } from '../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'

/** The request that was denied, and its caller. */
export interface Asking {
  /** Accessor of the token; empty if the token is unknown. */
  accessorId: string
  /** The caller: an address, `unix`, `dns`, or the id of a proxy. */
  from: string
  /** The route, or another name of the request. */
  request: string
}

export interface Denied extends Asking {
  /** Undefined if the token is unknown. */
  permission: Permission | undefined
  count: number
  firstMs: number
  lastMs: number
}

/** A call between two services that no intention matches. */
export interface DefaultCall {
  source: string
  destination: string
  lastMs: number
}

/** `callersPerToken` and `callsPerService` keep one token from filling the report. */
const limits = {
  callers: 1000,
  callersPerToken: 100,
  names: 100,
  calls: 10_000,
  callsPerService: 1000,
  lines: 50,
  linesMs: 60_000,
  repeatMs: 3_600_000,
} as const

const elsewhere = 'other addresses'

interface Noted extends Denied {
  loggedMs: number
}

/** The denials of one caller, by resource and access, then by name. */
type OfCaller = Map<string, Map<string, Noted>>

export class Denials {
  readonly #clock: Clock
  readonly #logger: Logger
  readonly #callers = new Map<string, OfCaller>()
  readonly #calls = new Map<string, DefaultCall>()
  /** The number of callers by `token ACCESSOR`, and of calls by `service NAME`. */
  readonly #counts = new Map<string, number>()
  /** When `noteOutside` last logged each distinct request. */
  readonly #outside = new Map<string, number>()
  /** When the certificates of proxies expire, by the ids of the proxies. */
  readonly #certificates = new RecentMap<number>(limits.callers)
  readonly #mode: (() => string) | undefined
  #recordedMode: string | undefined
  #window = { sinceMs: 0, lines: 0 }

  constructor(options: { clock: Clock; logger: Logger; mode?: () => string }) {
    this.#mode = options.mode
    this.#clock = options.clock
    this.#logger = options.logger
  }

  /**
   * Records a denial. `permissions` is empty if the token is unknown. `isDenied` is false in the mode `report`, which lets the request
   * pass. `count` is above 1 when a client agent reports several identical requests at once.
   */
  note(asking: Asking, permissions: readonly Permission[], isDenied: boolean, count = 1): void {
    this.followMode()
    const caller = `${asking.accessorId} ${asking.from}`
    let known = this.#callers.get(caller)
    if (known === undefined) {
      // Limit the number of callers, because clients may have any number of addresses.
      if (this.#callers.size >= limits.callers) return this.#logFull()
      const { accessorId, from } = asking
      const isOwnToken = accessorId !== '' && accessorId !== anonymousAccessorId
      if (isOwnToken && from !== elsewhere && !this.#count(`token ${accessorId}`, limits.callersPerToken))
        return this.note({ ...asking, from: elsewhere }, permissions, isDenied, count)
      this.#callers.set(caller, (known = new Map()))
    }
    if (permissions.length === 0) this.#noteOne(known, asking, undefined, isDenied, count)
    for (const permission of permissions) this.#noteOne(known, asking, permission, isDenied, count)
  }

  /**
   * Logs a denied request to a `partition` in which its token has no permissions at all, or to the whole cluster (undefined). The request
   * is left out of the report, because no rule of this partition could allow it.
   */
  noteOutside({ accessorId, from, request }: Asking, partition: string | undefined): void {
    const key = `${accessorId} ${from} ${request} ${partition}`
    const nowMs = this.#clock.nowMs()
    if (nowMs - (this.#outside.get(key) ?? -Infinity) < limits.repeatMs || !this.#mayLog()) return
    if (this.#outside.size >= limits.callers) this.#outside.clear()
    this.#outside.set(key, nowMs)
    const about = partition === undefined ? 'the cluster' : `partition ${partition}`
    this.#logger.warn({ accessor: accessorText(accessorId), from, request, about }, 'permission denied')
  }

  /** Records a call between services that no intention matches. */
  noteCall(source: string, destination: string, isDenied: boolean): void {
    this.followMode()
    const known = this.#calls.get(`${source} ${destination}`)
    const lastMs = this.#clock.nowMs()
    if (known) known.lastMs = lastMs
    if (known || this.#calls.size >= limits.calls || !this.#count(`service ${destination}`, limits.callsPerService)) return
    this.#calls.set(`${source} ${destination}`, { source, destination, lastMs })
    if (this.#mayLog())
      this.#logger.warn(
        { source, destination },
        isDenied ? 'call denied: no intention matches it' : 'only default_intention_policy allows this call; no intention matches it',
      )
  }

  /** Records when a proxy's certificate expires. Even if the agent refuses the proxy later, its calls succeed until then. */
  noteCertificate(proxyId: string, untilMs: number): void {
    this.#certificates.set(proxyId, untilMs)
  }

  certificateOf(proxyId: string): number | undefined {
    return this.#certificates.get(proxyId)
  }

  calls(): DefaultCall[] {
    return [...this.#calls.values()]
  }

  /** Returns the denials grouped by caller, in the order of each caller's first denial. */
  list(): Denied[] {
    return [...this.#callers.values()].flatMap(kinds => [...kinds.values()].flatMap(names => [...names.values()]))
  }

  /**
   * Clears the recorded denials if the ACL mode has changed. `note` and `noteCall` call this first, because a change of the mode
   * reauthorizes open streams, whose denials may arrive before the change is otherwise noticed.
   */
  followMode(): void {
    const mode = this.#mode?.()
    if (mode === this.#recordedMode) return
    this.#recordedMode = mode
    this.#callers.clear()
    this.#calls.clear()
    this.#counts.clear()
  }

  /** Increments the count of a key. Returns false, without incrementing, if the count has reached the limit. */
  #count(key: string, limit: number): boolean {
    const count = this.#counts.get(key) ?? 0
    if (count < limit) this.#counts.set(key, count + 1)
    return count < limit
  }

  #noteOne(known: OfCaller, asking: Asking, permission: Permission | undefined, isDenied: boolean, count: number): void {
    const nowMs = this.#clock.nowMs()
    const kind = permission ? `${permission.resource} ${permission.access} ${permission.of ?? ''}` : ''
    let names = known.get(kind)
    if (names === undefined) known.set(kind, (names = new Map()))
    const all = names.get('\0all')
    const seen = all ?? names.get(permission?.name ?? '')
    if (seen) {
      seen.count += count
      seen.lastMs = nowMs
      if (nowMs - seen.loggedMs < limits.repeatMs) return
      seen.loggedMs = nowMs
      return this.#log(seen, isDenied)
    }
    const denied: Noted = { ...asking, permission, count, firstMs: nowMs, lastMs: nowMs, loggedMs: nowMs }
    if (permission && names.size >= limits.names) {
      names.clear()
      denied.permission = { resource: permission.resource, access: permission.access, name: '', of: 'all' }
      names.set('\0all', denied)
    } else names.set(permission?.name ?? '', denied)
    this.#log(denied, isDenied)
  }

  /** Repeated denials are logged once an hour. */
  #log({ accessorId, from, request, permission, count }: Denied, isDenied: boolean): void {
    if (!this.#mayLog()) return
    const facts = {
      // The field is not named "token", because the logger always redacts that name.
      accessor: accessorText(accessorId),
      from,
      request,
      ...(permission && { permission: permissionText(permission) }),
      ...(count > 1 && { count }),
    }
    this.#logger.warn(facts, isDenied ? 'permission denied' : 'permission would be denied if ACLs were enforced')
  }

  #mayLog(): boolean {
    const nowMs = this.#clock.nowMs()
    if (nowMs - this.#window.sinceMs > limits.linesMs) this.#window = { sinceMs: nowMs, lines: 0 }
    this.#window.lines += 1
    if (this.#window.lines === limits.lines)
      this.#logger.warn('more permissions are denied than are logged within a minute; all of them: isthmus acl report')
    return this.#window.lines < limits.lines
  }

  #logFull(): void {
    if (this.#mayLog())
      this.#logger.warn({ callers: limits.callers }, 'denials of further callers are not recorded; see isthmus acl report')
  }
}

function accessorText(accessorId: string): string {
  return accessorId === '' ? 'unknown' : accessorId === anonymousAccessorId ? 'none' : accessorId
}

/** Formats a permission as `service:read "web"`, or as `service_prefix:read "we"` for all names with a prefix. */
function permissionText({ resource, access, name, of }: Permission): string {
  return `${resource}${of === 'all' ? '_prefix' : ''}:${access}${name === undefined ? '' : ` ${JSON.stringify(name)}`}`
}
