/**
 * `isthmus lock`: runs a program while holding a lock or a semaphore. The program is stopped when the lock is lost or this process is asked to end. The lock
 * is released only after the program and all processes that it started have ended.
 */
import type { Command } from 'commander'
import { setTimeout as delay } from 'node:timers/promises'
import { doing } from '../../../../api-client/errors.ts'
import { abortAfter } from '../../../../lib/time/abort.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { Child } from '../../../process/child.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { agentCommand, durationMs, say, wholeNumber } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { interruption } from '../../../process/interruption.ts'
import type { HeldLock } from './locking.ts'
import { Mutex } from './mutex.ts'
import { Semaphore } from './semaphore.ts'
import { LockSession } from './session.ts'

interface Flags {
  childExitCode?: boolean
  monitorRetry: number
  n: number
  name?: string
  passStdin?: boolean
  shell: boolean
  timeout?: number
  try?: number
  verbose?: boolean
}

export function registerLock(program: Command, context: CliContext): void {
  agentCommand<Flags>(program, 'lock', 'Run a program while a lock is held', context, async call => {
    const [prefix, ...child] = call.args
    if (!prefix || child.length === 0) throw new UserError('Key prefix and child command must be specified')
    if (call.flags.n < 1) throw new UserError('Lock holder limit must be positive')
    await run(call.client, prefixOf(prefix), child, call.flags, context)
  })
    .argument('[prefix]', 'prefix of the keys for the lock')
    .argument('[child...]', 'program to run, with its arguments')
    .option('--child-exit-code', 'exit with code 2 if the program fails; default: the exit code of the program')
    .option('--monitor-retry <number>', 'number of retries, if the agent does not answer, before the lock counts as lost', wholeNumber, 3)
    .option('--n <number>', 'maximum number of holders', wholeNumber, 1)
    .option('--name <name>', 'name of the session')
    .option('--pass-stdin', 'pass standard input to the program')
    .option('--shell', 'run the program in a shell (the default)', true)
    .option('--no-shell', 'run the program without a shell')
    .option('--timeout <duration>', 'maximum time to wait for the lock', durationMs)
    .option('--try <duration>', 'deprecated alias of --timeout', durationMs)
    .option('--verbose', 'print each step')
}

/** Rejects a prefix with an empty, `.` or `..` segment. `consul lock` would remove such a segment, and lock a different key. */
function prefixOf(text: string): string {
  const prefix = text.replace(/^\/+|\/+$/g, '')
  if (/(?:^|\/)(?:\.{0,2})(?:\/|$)/.test(prefix))
    throw new UserError(`${JSON.stringify(text)} cannot be locked: no part of a key prefix may be empty, "." or ".."`)
  return prefix
}

async function run(client: AgentClient, prefix: string, args: string[], flags: Flags, context: CliContext): Promise<void> {
  const tell = (text: string) => flags.verbose && say(context, text)
  const name = flags.name ?? `Consul lock for '${args.join(' ')}' at '${prefix}'`
  const interrupt = interruption()
  // A semaphore contender's key is deleted when its session ends. The key of a lock is shared by all contenders, so it is only released.
  const behavior = flags.n === 1 ? 'release' : 'delete'
  const session = await doing('creating session', LockSession.open(client, name, behavior))
  try {
    const lock = flags.n === 1 ? new Mutex(client, prefix, session.id) : new Semaphore(client, prefix, session.id, flags.n)
    tell(`Setting up ${lock.what}`)
    tell('Attempting lock acquisition')
    const timeoutMs = flags.timeout ?? flags.try ?? 0
    const ends = timeoutMs > 0 ? abortAfter(interrupt.signal, timeoutMs) : interrupt.signal
    const acquired = await lock.acquire(ends).catch((error: unknown) => {
      throw new UserError(`Lock acquisition failed: ${messageOf(error)}`, 1, { cause: error })
    })
    if (!acquired) throw new UserError('Shutdown triggered or timeout during lock acquisition')
    if (interrupt.signal.aborted) {
      await release(lock, tell)
      throw new UserError('Shutdown triggered during lock acquisition')
    }
    const { why, code } = await runWhileHeld(lock, session, args, flags, { interrupt: interrupt.signal, tell, context })
    // Do not release a lost lock, because another session may hold it by now.
    if (why === 'lost') throw new UserError('')
    await release(lock, tell)
    if (code !== 0) throw new UserError('', flags.childExitCode ? 2 : code)
  } finally {
    interrupt.close()
    await session.close().catch(() => undefined)
  }
}

/** Why the program ended: on its own, because the lock was lost, or because this process was asked to end. */
interface End {
  why: 'itself' | 'lost' | 'asked'
  code: number
}

interface RunContext {
  interrupt: AbortSignal
  tell: (text: string) => unknown
  context: CliContext
}

/** Signals forwarded to the program. By default they would end or stop this process, and the lock would expire while the program runs. */
const forwarded = ['SIGUSR1', 'SIGUSR2', 'SIGTSTP'] as const
/** If processes of the ended program still run after this time, a message explains why the lock is still held. */
const leftoverNoticeMs = 1000

/** Runs the program until it ends, the lock is lost, or this process is asked to end. */
async function runWhileHeld(
  lock: HeldLock,
  session: LockSession,
  args: string[],
  flags: Flags,
  { interrupt, tell, context }: RunContext,
): Promise<End> {
  const watching = new AbortController()
  tell('Starting handler')
  const env = { CONSUL_LOCK_HELD: 'true' }
  const child = new Child(
    args,
    { shell: flags.shell, env, stdin: flags.passStdin ? 'inherit' : 'ignore', descriptors: context.descriptors },
    context,
  )
  const stopForwarding = forward(child)
  const lost = Promise.race([lock.lost(watching.signal, flags.monitorRetry), session.ended]).then(() => 'lost' as const)
  const asked = new Promise<'asked'>(resolve => {
    const end = () => resolve('asked')
    if (interrupt.aborted) end()
    interrupt.addEventListener('abort', end, { once: true })
  })
  void reportLeftover(child, watching.signal, context)
  const why = await Promise.race([child.ended.then(() => 'itself' as const), lost, asked])
  watching.abort()
  if (why !== 'itself') {
    context.stderr.write(`${why === 'lost' ? 'Lock lost' : 'Shutdown triggered'}, killing child\n`)
    await child.stop()
  }
  const { code, problem } = await child.ended
  stopForwarding()
  if (why === 'itself' && problem !== undefined) context.stderr.write(`Error running handler: ${problem}\n`)
  if (why !== 'lost') tell('Child terminated, releasing lock')
  // The program was killed by the signal that this command sent, which is not a failure.
  return { why, code: why === 'asked' && code > 128 ? 0 : code }
}

async function reportLeftover(child: Child, done: AbortSignal, context: CliContext): Promise<void> {
  await child.exited
  await delay(leftoverNoticeMs, undefined, { signal: done }).catch(() => undefined)
  if (!done.aborted)
    context.stderr.write('The program has exited, but its child processes are still running; the lock is held until they exit\n')
}

function forward(child: Child): () => void {
  if (process.platform === 'win32') return () => undefined
  const hand = (signal: NodeJS.Signals) => child.forward(signal)
  for (const each of forwarded) process.on(each, hand)
  return () => {
    for (const each of forwarded) process.off(each, hand)
  }
}

async function release(lock: HeldLock, tell: (text: string) => unknown): Promise<void> {
  try {
    await lock.release()
  } catch (error) {
    throw new UserError(`Lock release failed: ${messageOf(error)}`, 1, { cause: error })
  }
  const clean = await lock.cleanUp().catch((error: unknown) => {
    throw new UserError(`Cleanup failed: ${messageOf(error)}`, 1, { cause: error })
  })
  tell(clean ? 'Cleanup succeeded' : 'Cleanup aborted, lock in use')
}
