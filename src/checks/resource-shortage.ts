/** Recognizes failures that come from a shortage in this process or on its host. They say nothing about the target of the operation. */
import { closeSync, openSync } from 'node:fs'
import { devNull } from 'node:os'

const codes = new Set(['EMFILE', 'ENFILE', 'ENOMEM', 'ENOBUFS', 'EAI_MEMORY'])
const sampleEveryMs = 1000

/** The code of the shortage behind an error or its causes; undefined for any other failure. */
export function shortageOf(error: unknown): string | undefined {
  if (!(error instanceof Error)) return undefined
  const { code = '', syscall = '', address = '', cause } = error as NodeJS.ErrnoException & { address?: string }
  if (codes.has(code)) return code
  // EAGAIN means that no process can be started, and EADDRNOTAVAIL that no local port is free. IPv6 is excluded, because there
  // EADDRNOTAVAIL can also mean that the host has no such address.
  if (code === 'EAGAIN' || (code === 'EADDRNOTAVAIL' && syscall === 'connect' && !address.includes(':'))) return code
  // A resolver that cannot open its files or sockets reports that the name does not exist.
  if (syscall === 'getaddrinfo') return descriptorShortage()
  return [cause, ...(error instanceof AggregateError ? (error.errors as unknown[]) : [])].map(shortageOf).find(Boolean)
}

/** The error code if this process cannot open a file descriptor now. */
function descriptorShortage(): string | undefined {
  try {
    closeSync(openSync(devNull, 'r'))
    return undefined
  } catch (error) {
    const { code = '' } = error as NodeJS.ErrnoException
    return codes.has(code) ? code : undefined
  }
}

/**
 * Records when this process last had no free file descriptor. In that state, Node closes new connections without emitting any event, so the
 * state has to be sampled.
 */
class DescriptorWatch {
  readonly #users = new Set<object>()
  #timer: NodeJS.Timeout | undefined
  #last: { code: string; atMs: number } | undefined

  /** Starts sampling for `user`. Sampling continues until the last user is deleted. */
  add(user: object): void {
    this.#users.add(user)
    this.#timer ??= setInterval(() => this.#sample(), sampleEveryMs).unref()
  }

  delete(user: object): void {
    this.#users.delete(user)
    if (this.#users.size > 0) return
    clearInterval(this.#timer)
    this.#timer = undefined
  }

  lastShortage(): { code: string; agoMs: number } | undefined {
    this.#sample()
    return this.#last && { code: this.#last.code, agoMs: performance.now() - this.#last.atMs }
  }

  #sample(): void {
    const code = descriptorShortage()
    if (code !== undefined) this.#last = { code, atMs: performance.now() }
  }
}

export const descriptorWatch = new DescriptorWatch()
