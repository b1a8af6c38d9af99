/** Lets signals interrupt a command that waits. */

/** Signals that ask a process to end. */
export const endSignals = ['SIGINT', 'SIGTERM', 'SIGQUIT', 'SIGHUP'] as const

export interface Interruption {
  /** Aborted when the process receives one of `endSignals`. */
  signal: AbortSignal
  /** Removes the signal handlers. */
  close: () => void
}

export function interruption(): Interruption {
  const controller = new AbortController()
  const abort = () => controller.abort()
  for (const each of endSignals) process.on(each, abort)
  return {
    signal: controller.signal,
    close: () => {
      for (const each of endSignals) process.off(each, abort)
    },
  }
}

/** Runs `work` with the signal of an interruption. */
export function interruptible<T>(work: (interrupted: AbortSignal) => Promise<T>): Promise<T> {
  const { signal, close } = interruption()
  return work(signal).finally(close)
}
