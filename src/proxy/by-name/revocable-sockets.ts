/** Tracks the connections that one setting permits, and closes them when the setting no longer does. */
import type { Socket } from 'node:net'
import { ChurnSet } from '../../lib/collections/churn.ts'
import { resetOnClose } from '../../lib/node-internals/abortive-close.ts'
import type { CpuBudget } from '../io/cpu-budget.ts'

export class RevocableSockets {
  readonly #open = new ChurnSet<Socket>()
  readonly #cpuBudget: CpuBudget | undefined
  #isPermitted = true

  constructor(cpuBudget?: CpuBudget) {
    this.#cpuBudget = cpuBudget
  }

  /** Tracks a connection. If the permission was already revoked, as can happen before a retry, the connection is closed at once. */
  add(socket: Socket): void {
    this.#cpuBudget?.add(socket)
    if (!this.#isPermitted) close(socket)
    if (!socket.destroyed) this.#open.add(socket.once('close', () => this.#open.delete(socket)))
  }

  permit(isPermitted: boolean): void {
    this.#isPermitted = isPermitted
    if (!isPermitted) for (const socket of this.#open) close(socket)
  }
}

function close(socket: Socket): void {
  resetOnClose(socket)
  socket.on('error', () => {}).destroy(new Error('no longer permitted'))
}
