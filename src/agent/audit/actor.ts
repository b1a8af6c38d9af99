/** Carries the cause of a write down to the store: what was done, and by whom. Work that outlives the request, such as a peer stream that it started, has no caller. */
import { AsyncLocalStorage } from 'node:async_hooks'

export interface Actor {
  /** What was done, in the words of the command, such as `peering delete`. */
  operation: string
  token?: { accessorId: string; partition?: string } | undefined
  /** Names an actor without an ACL token, such as `peer east`. It must not contain a secret. Without both, the actor is the server or an anonymous client. */
  name?: string | undefined
  /** Absent for work that no client has requested. */
  from?: string
  request?: string
  /** The token may write config entries only of its own services. */
  isServiceOwner?: boolean
  /** If set, the audited changes that are committed for this actor are added to it. */
  changes?: CommittedChange[]
}

/** The stored records, with their secrets. A side is undefined if the record does not exist, or counts as deleted. */
export interface CommittedChange {
  /** As in subjects.ts. */
  kind: string
  /** Undefined for the default one. */
  partition: string | undefined
  before: object | undefined
  after: object | undefined
}

const storage = new AsyncLocalStorage<{ actor: Actor | undefined }>()
let running = 0

export async function actingAs<T>(actor: Actor | undefined, work: () => T | Promise<T>): Promise<T> {
  const scope = { actor }
  running += 1
  try {
    return await storage.run(scope, work)
  } finally {
    scope.actor = undefined
    // Before Node 24, an enabled storage slows every promise of the process.
    if (--running === 0) storage.disable()
  }
}

/** Adds what a handler has learnt about its request. It applies to the writes that follow. */
export function refineActor(more: Partial<Actor>): void {
  const scope = storage.getStore()
  if (scope?.actor) scope.actor = { ...scope.actor, ...more }
}

export function currentActor(): Actor | undefined {
  return storage.getStore()?.actor
}
