/**
 * Tells a signal of the keyboard, which the whole process group gets, from one that was sent to this process alone. Only the second kind must be passed on to
 * a program in the same group: many programs take a second SIGINT for an order to quit at once.
 */
import { spawn } from 'node:child_process'
import { closeSync, constants, openSync } from 'node:fs'

/** True if this process has a controlling terminal, which a program can open for a password even if its input is a pipe. */
export function hasTerminal(): boolean {
  try {
    closeSync(openSync('/dev/tty', constants.O_RDONLY | constants.O_NONBLOCK))
    return true
  } catch {
    return process.stdin.isTTY
  }
}

/** The witness is a shell in this group that echoes lines until it gets such a signal. It ends with its input, and so with this process. */
const witness = "ulimit -c 0; trap '' HUP TERM USR1 USR2 ALRM; while read -r _; do echo; done"

export class GroupSignals {
  #ask = startWitness()

  /** Call it for each SIGINT and SIGQUIT. Without a shell, as on Windows, every signal counts as one of the keyboard. */
  async reachedGroup(): Promise<boolean> {
    const ask = this.#ask
    if (await ask()) return false
    if (this.#ask === ask) this.#ask = startWitness()
    return true
  }
}

/** Returns a function that resolves with whether the witness still runs. */
function startWitness(): () => Promise<boolean> {
  const shell = spawn('/bin/sh', ['-c', witness], { stdio: ['pipe', 'pipe', 'ignore'] })
  const ended = new Promise<boolean>(resolve => shell.once('error', () => resolve(false)).once('exit', () => resolve(false)))
  shell.stdin?.on('error', () => undefined)
  shell.unref()
  for (const stream of [shell.stdin, shell.stdout]) (stream as { unref?(): void } | null)?.unref?.()
  return () => {
    shell.stdin?.write('\n')
    return Promise.race([ended, new Promise<boolean>(resolve => shell.stdout?.once('data', () => resolve(true)))])
  }
}
