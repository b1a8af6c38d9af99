/** The record of each numbered call, which its caller and the app that it reaches both consult. */
import type { GuestClient } from './guests.ts'
import type { Instance, Site } from './site.ts'

/** A caller and the service that it calls. */
export interface Path {
  from: Instance | GuestClient
  site: Site
  service: string
}

export interface Shape {
  /** HTTP only. A share may be limited to /public. */
  url: '/public/x' | '/private'
  /** HTTP only: how the app delimits its response. */
  framing: 'length' | 'chunked' | 'close'
  /** TCP only. An `echo` connection carries several calls, one line each. */
  mode: 'echo' | 'download' | 'upload'
  /** An HTTP request with a body is a POST. */
  requestBytes: number
  responseBytes: number
  /** The pause between the two halves of a body. */
  pauseMs: number
}

export interface Call extends Path, Shape {
  id: string
  beganMs: number
  /** The previous call on the same TCP connection. */
  previous: Call | undefined
  /** The apps that it has reached. */
  reached: Instance[]
}

export interface Arrival {
  call: Call
  at: Instance
  atMs: number
}

export const calls = new Map<string, Call>()
/** The checker removes those that it has checked. */
export const arrivals: Arrival[] = []

export function beginCall(path: Path, shape: Shape, previous?: Call): Call {
  const call: Call = { ...path, ...shape, id: `n${calls.size + 1}`, beganMs: Date.now(), previous, reached: [] }
  calls.set(call.id, call)
  return call
}

/** A body consists of the id of its call, so that a part of another call's body is recognized. */
export function bodyOf({ id }: Call, bytes: number): Buffer {
  return Buffer.alloc(bytes, `${id};`)
}

export function halvesOf(call: Call, bytes: number): [Buffer, Buffer] {
  const body = bodyOf(call, bytes)
  return [body.subarray(0, bytes >> 1), body.subarray(bytes >> 1)]
}

export function pathText({ from, site, service }: Path): string {
  return `${from.name} -> ${service}@${site.name}`
}
