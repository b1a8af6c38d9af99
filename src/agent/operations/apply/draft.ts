/** A plan while it is being made, and the questions that the planning of shares and of imports have in common. */
import { dirname } from 'node:path'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { type Applied, type AppliedEntry, listsItem, peerOf } from '../../../mesh/apply/applied-files.ts'
import { type History, type ReportedEvent, afterEvent, emptyHistory, isBarred, isReleased } from '../../../mesh/apply/history.ts'
import type { OpenItems } from '../../../mesh/apply/open-items.ts'
import type { Listing } from '../../../wire/sharing/apply.ts'
import { type ListedItems, listedItems } from './listed-items.ts'
import type { Action, Step } from './steps.ts'

export interface Situation {
  node: string
  listing: Listing
  /** The files that have not changed since they were applied. Terms that a command has changed in their items are left alone. */
  unchanged?: ReadonlySet<string> | undefined
  applied: Applied
  /** The records of the other hosts, removed ones included. */
  others: readonly AppliedEntry[]
  open: OpenItems
  nowMs: number
}

export class Draft {
  readonly situation: Situation
  /** A copy of the record, with the changes that need no step. */
  readonly applied: Applied
  readonly listed: ListedItems
  readonly steps: Step[] = []
  /** What is open, with the histories as they are after `events`. */
  readonly open: OpenItems & Required<Pick<OpenItems, 'histories'>>
  /** The keys of the open shares, by `pairOf`. */
  readonly openShares: ReadonlyMap<string, string[]>
  readonly events: ReportedEvent[] = []
  readonly warnings: string[] = []
  readonly #peers: Set<string>
  readonly #brokenFiles: Set<string | undefined>

  constructor(situation: Situation) {
    const { listing, applied, open } = situation
    const broken = listing.files.filter(each => each.error !== undefined)
    this.situation = situation
    this.open = { ...open, histories: { ...open.histories } }
    this.openShares = Map.groupBy(
      Object.keys(open.shares).filter(key => open.shares[key]!.isOpen),
      pairOf,
    )
    this.listed = listedItems(listing.files, app => recordedApp(applied, app)?.digest)
    this.#peers = new Set([...open.peers.map(each => each.name), '*'])
    this.#brokenFiles = new Set(broken.map(each => each.path))
    const failures = [...broken.map(each => `The last state of a file stays: ${each.error}`), ...this.listed.conflicts]
    this.applied = { ...structuredClone(applied), file: listing.path, failures, waiting: [] }
    const isListedElsewhere = (key: string) => this.hostsThat(other => listsItem(other, key)).length > 0
    this.applied.listedElsewhere &&= this.applied.listedElsewhere.filter(key => !this.listed.keys.has(key) && isListedElsewhere(key))
    // A broken file may still list its items, so no other file may take them over.
    const { shares, imports } = this.listed
    for (const key of shares.keys()) if (this.#brokenFiles.has(applied.shares[key]?.file)) shares.delete(key)
    for (const target of imports.keys()) if (this.#brokenFiles.has(applied.imports[target]?.file)) imports.delete(target)
  }

  add(subject: string, file: string | undefined, action: Action, needs: Step[] = []): Step {
    const step = { ...action, subject, file: file ?? this.situation.applied.file, needs }
    this.steps.push(step)
    return step
  }

  /** True if a recorded item has left the files. */
  isUnlisted(key: string, file: string | undefined): boolean {
    return !this.listed.keys.has(key) && !this.mayBeInBrokenFile(file)
  }

  /** `file` is that of a recorded item. An item of a path that was applied earlier may be in any file. */
  mayBeInBrokenFile(file: string | undefined): boolean {
    const isOfDirectory = file !== undefined && dirname(file) === this.situation.listing.path
    return isOfDirectory ? this.#brokenFiles.has(file) : this.#brokenFiles.size > 0
  }

  /** Adds an event that the run stores before its first step. */
  report(event: ReportedEvent): void {
    const before = this.open.histories[event.id] ?? emptyHistory(event.id)
    const after = afterEvent(before, event)
    if (isSameJson(before, after)) return
    this.open.histories[event.id] = after
    this.events.push(event)
  }

  /**
   * True if an item that leaves `file` starts anew when it is listed again, as the manual promises for a single file.
   * `lists` tests the record of another host.
   */
  releases(file: string | undefined, lists: (other: Applied) => boolean): boolean {
    return (file ?? this.situation.applied.file) === this.situation.listing.path && this.hostsThat(lists).length === 0
  }

  /** Returns the other hosts of the cluster whose records pass a test. */
  hostsThat(test: (other: Applied) => boolean): string[] {
    return this.situation.others.flatMap(({ node, applied, isRemoved }) => (!isRemoved && test(applied) ? node : []))
  }

  /** Warns that the withdrawal of an open item does not last while other hosts list it. */
  warnOfOtherHosts(key: string, what: string, lists: (other: Applied) => boolean, command: string): void {
    const hosts = this.hostsThat(lists)
    if (hosts.length === 0) return
    if (!this.listed.keys.has(key)) this.applied.listedElsewhere = [...new Set([...(this.applied.listedElsewhere ?? []), key])]
    this.warnings.push(
      `The files on ${hosts.join(', ')} still list ${what}, and open it again. Remove it there too, or revoke it: isthmus ${command}`,
    )
  }

  /** True if this caller has left a single file, which lists it again. */
  isRelisted(history: History, caller: string): boolean {
    const { files, path } = this.situation.listing
    return files[0]?.path === path && isReleased(history, caller)
  }

  /** True if no file may open this closed caller. */
  isBarred(history: History, caller: string): boolean {
    return isBarred(history, caller, this.situation.nowMs) && !this.isRelisted(history, caller)
  }

  /** Call this for a closed caller that a step will open. */
  warnIfRevoked(what: string, history: History, caller: string): void {
    if (!isBarred(history, caller, this.situation.nowMs)) return
    this.warnings.push(`${this.situation.listing.path} lists ${what} again, which reopens it although it was revoked or had expired.`)
  }

  /** Returns false, and reports that the item waits, if the peer of `name` (`SERVICE@PEER`) does not exist. */
  hasPeer(name: string, subject: string): boolean {
    const peer = peerOf(name)
    if (!this.#peers.has(peer)) this.applied.waiting.push(`${subject} waits, because there is no partner ${peer}.`)
    return this.#peers.has(peer)
  }
}

/** Returns the service and the partner of a `shareKey`. */
export const pairOf = (key: string) => key.replace(/ .*@/, ' ')

/** An app may have a name such as `constructor`. */
export const recordedApp = ({ apps }: Applied, name: string) => (Object.hasOwn(apps, name) ? apps[name] : undefined)
