/**
 * The one mesh of a process. It is kept on the global object, because a bundler may have put a copy of `isthmus/mesh` into the app, beside the one
 * that `isthmus/register` has loaded.
 */
import type { Socket } from 'node:net'
import type { Place } from '../mesh/plan/mesh-names.ts'
import type { Destination, Taken } from './upstream-ports.ts'

/** A service that has proved its identity by mTLS. */
export interface Caller {
  service: string
  /** The name that this cluster has for the caller's peer; empty for a service of this cluster. */
  peer: string
  /** Set if the caller is in another admin partition of this cluster. */
  partition?: string
  datacenter: string
  spiffeId: string
}

export interface RunningMesh {
  /** The service's datacenter, partition and imported hosts. Undefined until the sidecar has received its configuration. */
  readonly place: Place | undefined
  /** Connects the socket if its destination is an upstream. */
  take(socket: Socket, destination: Destination): Taken
  /** An address that leads to the upstream of this mesh name, for a client that opens its own sockets. */
  addressFor(host: string): string
  callerOf(socket: Pick<Socket, 'remoteAddress' | 'remotePort'>, xfcc: string | undefined): Caller | undefined
  ready(): Promise<void>
  /** Deregisters what the mesh has registered, and drains the callers of this service. */
  drain(): Promise<void>
  close(): Promise<void>
}

interface Slot {
  mesh?: RunningMesh | undefined
  /** The reason why this process or thread runs no mesh, although `isthmus/register` was imported. */
  absence?: string
}

export const current = ((globalThis as Record<symbol, Slot | undefined>)[Symbol.for('isthmus.mesh')] ??= {})
