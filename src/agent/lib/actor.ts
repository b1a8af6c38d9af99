/**
 * Carries the cause of a write (the actor) down to the store for the audit log: what was done, and by whom. Work that outlives a request,
 * such as a peer stream that the request started, has no actor.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { AdviceText } from '../../lib/text/advice.ts'

export interface Actor {
  /** What was done, in the words of the command, such as `peering delete`. */
  operation: string
  token?: { accessorId: string; partition?: string } | undefined
  /**
   * Names an actor without an ACL token, such as `peer east`. It must not contain a secret. If `token` and `name` are both absent, the
   * actor is the server or an anonymous client.
   */
  name?: string | undefined
  /** The local user that the client claims to act for. */
  claimedUser?: string | undefined
  /** The file of `isthmus apply` that the client claims to apply. */
  claimedFile?: string | undefined
  /** The file that lists each share, if the request opens the shares of several files. */
  claimedShares?: readonly ClaimedShare[]
  /** The value of `for` that this file lists for the share. */
  claimedLifetime?: string | undefined
  /** The client's address. Absent for work that no client has requested. */
  from?: string
  request?: string
  /** True if the token may write config entries only for its own services. */
  isServiceOwner?: boolean
  /** If set, the audited changes that are committed for this actor are added to it. */
  changes?: CommittedChange[]
  /** Set if a Kubernetes resource will undo this actor's change. It names the resource, and the command that edits it. */
  undoneBy?: string | undefined
  /** If set, it gets a note for each revoked call that the entries allow which this actor writes. */
  keptClosed?: AdviceText[]
}

export interface ClaimedShare {
  service: string
  caller: { name: string; peer: string }
  file: string
}

/** A record before and after a change, including its secrets. A side is undefined if the record does not exist or counts as deleted. */
export interface CommittedChange {
  /** The `kind` of the record's row in subjects.ts, such as `peering`. */
  kind: string
  /** Undefined for the default partition. */
  partition: string | undefined
  before: object | undefined
  after: object | undefined
}

const storage = new AsyncLocalStorage<{ actor: Actor | undefined }>()

export async function actingAs<T>(actor: Actor | undefined, work: () => T | Promise<T>): Promise<T> {
  const scope = { actor }
  try {
    return await storage.run(scope, work)
  } finally {
    scope.actor = undefined
  }
}

/** Adds details that a handler has learnt about its request to the current actor. They apply to the writes that follow. */
export function refineActor(more: Partial<Actor>): void {
  const scope = storage.getStore()
  if (scope?.actor) scope.actor = { ...scope.actor, ...more }
}

export function currentActor(): Actor | undefined {
  return storage.getStore()?.actor
}

/** Returns who is acting and when, for a record that people read. The user's name is the client's claim. */
export function attribution(): { by: string | undefined; at: string } {
  const { claimedUser, name, token } = currentActor() ?? {}
  const [user, accessor] = [claimedUser ?? name, token && `token ${token.accessorId.slice(0, 8)}`]
  return { by: user && accessor ? `${user} (${accessor})` : (user ?? accessor), at: new Date().toISOString().replace(/\.\d+/, '') }
}
