/** A plan while it is being made, and the questions that the planning of shares and of imports have in common. */
import { dirname } from 'node:path'
import { type Applied, type AppliedEntry, peerOf } from '../../mesh/records/applied-files.ts'
import type { OpenItems } from '../../mesh/records/open-items.ts'
import type { Listing } from '../../wire/apply.ts'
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

type Departed = Applied['departed'][string]

export class Draft {
  readonly situation: Situation
  /** A copy of the record, with the changes that need no step. */
  readonly applied: Applied
  readonly listed: ListedItems
  readonly steps: Step[] = []
  readonly #peers: Set<string>
  readonly #brokenFiles: Set<string | undefined>

  constructor(situation: Situation) {
    const { listing, applied, open } = situation
    const broken = listing.files.filter(each => each.error !== undefined)
    this.situation = situation
    this.listed = listedItems(listing.files, app => recordedApp(applied, app)?.digest)
    this.#peers = new Set([...open.peers.map(each => each.name), '*'])
    this.#brokenFiles = new Set(broken.map(each => each.path))
    const failures = [...broken.map(each => `The last state of a file stays: ${each.error}`), ...this.listed.conflicts]
    this.applied = { ...structuredClone(applied), file: listing.path, failures, waiting: [] }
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

  /** Remembers the state of an item that is withdrawn, so that neither a move nor a corrected typo restores or extends it. */
  depart(key: string, state: Departed): void {
    delete this.applied.departed[key]
    if (state.isClosed || state.expiresAt) this.applied.departed[key] = state
  }

  hasLeftClosed(key: string): boolean {
    const { isClosed = false, expiresAt = '' } = this.applied.departed[key] ?? {}
    // No share can last for less than a second.
    return isClosed || Date.parse(expiresAt) < this.situation.nowMs + 1000
  }

  /** Returns false, and reports that the item waits, if the peer of `name` (`SERVICE@PEER`) does not exist. */
  hasPeer(name: string, subject: string): boolean {
    const peer = peerOf(name)
    if (!this.#peers.has(peer)) this.applied.waiting.push(`${subject} waits, because there is no partner ${peer}.`)
    return this.#peers.has(peer)
  }
}

/** An app may have a name such as `constructor`. */
export const recordedApp = ({ apps }: Applied, name: string) => (Object.hasOwn(apps, name) ? apps[name] : undefined)
