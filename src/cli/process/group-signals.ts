/**
 * Distinguishes a keyboard signal, which the whole process group gets, from a signal sent to this process alone. A keyboard signal must not
 * be forwarded to a program in the same group: that program already has it, and many programs quit at once on a second SIGINT.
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

/**
 * Script of a helper shell in this process group. It echoes lines until SIGINT or SIGQUIT kills it, so its death shows that the whole group
 * got the signal. It also exits when this process exits and so closes its input.
 */
const witness = "ulimit -c 0; trap '' HUP TERM USR1 USR2 ALRM; while read -r _; do echo; done"

export class GroupSignals {
  #ask = startWitness()

  /**
   * Returns true if the whole process group got the signal. Call this for each SIGINT and SIGQUIT. Without /bin/sh, as on Windows, it
   * always returns true.
   */
  async reachedGroup(): Promise<boolean> {
    const ask = this.#ask
    if (await ask()) return false
    if (this.#ask === ask) this.#ask = startWitness()
    return true
  }
}

/** Starts the helper shell. The returned function resolves with whether that shell is still running. */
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
