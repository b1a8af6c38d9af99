/** Lets a command wait for the effect of its change. */
import { connect } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import type { HostPort } from '../lib/net/address.ts'

/** Repeats `test` until it returns true. Returns false if it has not done so within `limitMs`. */
export async function poll(test: () => boolean | Promise<boolean>, limitMs = 30_000): Promise<boolean> {
  const endMs = performance.now() + limitMs
  while (!(await test())) {
    if (performance.now() > endMs) return false
    await delay(200)
  }
  return true
}

/** Returns the error code of a connection attempt, or undefined if something listens at the address. */
export function connectError(address: HostPort): Promise<string | undefined> {
  const socket = connect({ ...address, timeout: 5000 })
  return new Promise<string | undefined>(resolve => {
    socket.on('connect', () => resolve(undefined))
    socket.on('timeout', () => resolve('ETIMEDOUT'))
    socket.on('error', (error: NodeJS.ErrnoException) => resolve(error.code ?? error.message))
  }).finally(() => socket.destroy())
}
