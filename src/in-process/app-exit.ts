/**
 * Drains an app's callers before the app exits. The app receives SIGTERM and SIGINT only after the drain, so its own handlers may close its
 * server or exit at once. If it has no handlers, the signal then terminates the process as usual.
 */
import type { RunningMesh } from './running-mesh.ts'

const endSignals: readonly unknown[] = ['SIGTERM', 'SIGINT'] satisfies NodeJS.Signals[]
/** Signals within this time count as one. A signal to a process group arrives twice if a launcher also forwards it. */
const sameSignalMs = 500

/**
 * Tells the tsx launcher that the signal has arrived. tsx kills its child unless its listener `hiddenHandler` confirms the signal within 30
 * ms. As long as the signal has other listeners, calling `hiddenHandler` has no other effect.
 */
function confirmToTsx(signal: NodeJS.Signals): void {
  for (const listener of process.rawListeners(signal) as NodeJS.SignalsListener[]) if (listener.name === 'hiddenHandler') listener(signal)
}

export function drainAtExit(mesh: Pick<RunningMesh, 'drain'>): void {
  const emit = process.emit.bind(process) as (event: unknown, ...args: unknown[]) => boolean
  const keep = () => {}
  let state: 'running' | 'draining' | 'drained' = 'running'
  let held: (() => void) | undefined
  let heldSinceMs = 0
  const release = () => {
    if (state === 'drained') return
    state = 'drained'
    for (const signal of endSignals) process.off(signal as NodeJS.Signals, keep)
    held?.()
  }
  const passOn = (signal: unknown, args: unknown[]) => emit(signal, ...args) || process.kill(process.pid, signal as NodeJS.Signals)
  process.emit = ((event: unknown, ...args: unknown[]) => {
    const isSignal = endSignals.includes(event)
    if (state === 'drained' || (!isSignal && event !== 'beforeExit')) return emit(event, ...args)
    if (isSignal) confirmToTsx(event as NodeJS.Signals)
    // A second signal reaches the app at once, without waiting for the drain.
    const isSecond = isSignal && held !== undefined && performance.now() - heldSinceMs > sameSignalMs
    if (isSignal && held === undefined) heldSinceMs = performance.now()
    if (isSignal) held = () => passOn(event, args)
    if (isSecond) release()
    else if (state === 'running') {
      state = 'draining'
      // The event loop has to turn once more for Node to emit `beforeExit` again.
      void mesh.drain().finally(() => setImmediate(release))
    }
    return true
  }) as typeof process.emit
  // Node captures `process.emit` when a signal gets its first listener. Remove and re-add the listeners of modules that were preloaded
  // earlier, so that Node uses the replacement above.
  for (const signal of endSignals as NodeJS.Signals[]) {
    const earlier = process.rawListeners(signal) as NodeJS.SignalsListener[]
    process.removeAllListeners(signal)
    for (const listener of [keep, ...earlier]) process.on(signal, listener)
  }
}
