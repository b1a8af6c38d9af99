/** Charges the copy of a request body that is kept for a retry to the buffer account of its upstream. */
import { smallReadBytes } from '../../lib/node-internals/read-size.ts'
import { bufferLimits, type BufferAccount } from './buffer-budget.ts'

export class RetryCopy {
  #account: BufferAccount | undefined
  #bytes = 0

  /** Records that the copy has grown to `bytes`. Returns false if the caller should discard it. A small body is always kept. */
  growTo(bytes: number, account: BufferAccount | undefined): boolean {
    if (bytes <= smallReadBytes || account === undefined) return true
    this.release()
    this.#account = account
    this.#bytes = bytes
    account.copiedBytes += bytes
    return !account.isFull && account.copiedBytes <= bufferLimits.budgetBytes * bufferLimits.copiesFraction
  }

  release(): void {
    if (this.#account === undefined) return
    this.#account.copiedBytes -= this.#bytes
    this.#account = undefined
  }
}
