/**
 * Runs a command until it gets SIGTERM, SIGINT or SIGQUIT. A service also reloads its configuration on SIGHUP, and ignores SIGUSR1. Log
 * rotation may send SIGUSR1, on which Node would by default open its debugger.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { endSignals } from './interruption.ts'

export interface RunningCommand {
  /** Shuts down gracefully. `signal` is the signal that requested the shutdown, if any. */
  stop(signal?: NodeJS.Signals): Promise<void>
  /** Called on a second signal. The process exits when this resolves, or after `abandonMs`. */
  abandon?(): Promise<void>
  /** Resolves when the command ends for another reason than a signal. */
  left?: Promise<void>
  /** Called on SIGHUP. */
  reload?(): Promise<void>
  /** Called on SIGUSR2: starts a successor. Returns a function that drains this process, or undefined if no successor took over. */
  replace?(): Promise<(() => Promise<void>) | undefined>
}

export interface RunOptions {
  /** True for services, which continue after their terminal is closed. */
  isService?: boolean
}

type Leave = () => Promise<void>

const abandonMs = 500

/**
 * Starts the command and runs it until it ends. The first signal stops it gracefully, and a second signal exits at once. A signal during
 * start-up aborts the AbortSignal that `start` receives.
 */
export async function untilSignal(
  start: (stopped: AbortSignal) => Promise<RunningCommand>,
  { isService = false }: RunOptions = {},
): Promise<void> {
  // On Windows, SIGHUP means that the console was closed, and the process is killed a few seconds later.
  const reloads = isService && process.platform !== 'win32'
  // Install the handlers before the start, so that a signal during the start is not lost.
  let first: NodeJS.Signals | undefined
  let staying: RunningCommand | undefined
  const starting = new AbortController()
  const asked = new Promise<undefined>(resolve => {
    for (const signal of endSignals) {
      if (signal === 'SIGHUP' && reloads) continue
      process.on(signal, () => {
        if (first !== undefined) return void Promise.race([staying?.abandon?.(), delay(abandonMs)]).finally(() => process.exit(1))
        first = signal
        starting.abort()
        resolve(undefined)
      })
    }
  })
  const replaced = reloads ? onServiceSignals(() => staying) : new Promise<Leave>(() => {})
  // This timer keeps the process alive, because all sockets and timers of the command may be unref'ed.
  const awake = setInterval(() => undefined, 2 ** 30)
  try {
    staying = await start(starting.signal)
    const stopped = Promise.race([asked, staying.left?.then(() => undefined) ?? asked])
    const leave = await Promise.race([stopped, replaced])
    const left = leave?.().then(() => 'left' as const)
    if (left === undefined || (await Promise.race([left, stopped])) !== 'left') await staying.stop(first)
  } catch (error) {
    // Ignore the error if a signal interrupted the start.
    if (staying !== undefined || first === undefined) throw error
  } finally {
    clearInterval(awake)
  }
}

/**
 * Handles SIGHUP (reload) and SIGUSR2 (hot restart), and resolves once a successor has taken over. Both are ignored until the start is
 * complete. A SIGHUP during a reload causes another reload afterwards; a SIGUSR2 during a hot restart is ignored.
 */
function onServiceSignals(staying: () => RunningCommand | undefined): Promise<Leave> {
  process.on('SIGUSR1', () => undefined)
  let reloading: Promise<void> | undefined
  let again = false
  const reload = (): void => {
    again = reloading !== undefined
    if (again) return
    reloading = staying()
      ?.reload?.()
      .finally(() => {
        reloading = undefined
        if (again) reload()
      })
  }
  process.on('SIGHUP', reload)
  return new Promise(resolve => {
    let busy = false
    process.on('SIGUSR2', () => {
      const replacing = busy ? undefined : staying()?.replace?.()
      if (!replacing) return
      busy = true
      void replacing.then(leave => {
        if (leave) resolve(leave)
        else busy = false
      })
    })
  })
}
