/** The contract between `isthmus up` and its steps. A step handles one flag, or a group of flags, in all phases of the command. */
import type { CliContext } from '../../context.ts'
import type { Host, Settings } from './host.ts'
import type { Runner } from './runner.ts'

/** One run of the command. */
export interface Up<Flags> {
  host: Host
  runner: Runner
  flags: Flags
  context: CliContext
  /** The settings before this run. */
  former: Readonly<Settings>
  warn: (problem: unknown) => void
  /**
   * Throws `error`, except when a supervisor starts a host that has run before. A container repeats its command line at each start, so a
   * flag that no longer works must not stop the host. The error is then a warning, which begins with `consequence`.
   */
  fail: (error: unknown, consequence?: string) => undefined
}

/** A step changes the settings in memory, and throws if its flags cannot work. It returns its part in the later phases. */
export type Step<Flags> = (up: Up<Flags>) => Promise<Phases> | Phases

/** The phases in their order. A failure before `finish` removes a host that this run has created. */
export interface Phases {
  /** Runs before the processes change. */
  install?(): Promise<void>
  /** Runs once the processes are up to date, with or without a server. */
  activate?(): Promise<Report | void>
  /** True if the flags have no effect unless `verify` runs. */
  needsServer?: boolean
  /** Runs only if a server is reachable. */
  verify?(): Promise<Report | void>
  finish?(): Promise<void>
}

export interface Report {
  lines?: string[]
  /** The advice that ends the output. It replaces that of earlier steps. */
  next?: string
}
