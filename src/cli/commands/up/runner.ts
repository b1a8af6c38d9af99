/** Hides from `isthmus up` and `isthmus down` whether systemd, this process or another `up --foreground` runs the processes of a host. */
import type { Part, Role } from './host.ts'

/** Each promise resolves once its effect is complete. */
export interface Runner {
  /** True if the host stops when this command ends, so a failure of the command takes a working host down. */
  readonly isSupervisor: boolean
  /** Whether it can run the root process of `--dns`. */
  readonly hasRoot: boolean
  /** Where the output of these processes goes, for messages. */
  logPlace(...parts: Part[]): string
  /** The user that a process runs as, for messages. */
  userText(role: Role): string
  /** Throws if the agent could not read this file. */
  demandReadable(path: string): void
  /** Throws if root would start the program later, and another user could replace it before. */
  demandRootProgram(): void
  /** Throws if a process of the host runs that this runner does not control. It writes nothing. */
  demandSoleControl(): Promise<void>
  /** Keeps other supervisors away from the data directory. Call it before anything is written there. */
  claim(): Promise<void>
  /** Calls `start`, whose signal is aborted by an interruption. A supervisor then continues until it is stopped. */
  run(start: (stopped: AbortSignal) => Promise<void>): Promise<void>
  /** Returns a text that changes whenever the way of starting the process does. */
  definition(role: Role): string
  install(): void
  isRunning(role: Role): boolean
  /** Starts the process, after stopping it if it runs. */
  restart(role: Role): Promise<void>
  beginHotRestart(role: Role): Promise<void>
  /** Starts or stops the root process of `--dns`. `stop` stops it too, after the proxies, and the names then lead nowhere. */
  keepNames(isWanted: boolean, isUpgrade: boolean): Promise<void>
  /** Lets the agent write to a directory that did not exist at its start. Returns false if it could already. */
  remountDirectories(): Promise<boolean>
  /** With `purges`, another supervisor deletes the data, because this command ends with it if it is a container's main process. */
  stop(purges?: boolean): Promise<void>
  uninstall(): void
}
