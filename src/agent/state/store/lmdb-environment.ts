/**
 * Opens LMDB through lmdb-js. Two things need care: the options decide when a commit is durable, and a failed commit must not leave an
 * unhandled rejection.
 */
import { chmodSync, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import type { RootDatabase } from 'lmdb'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { standaloneInstallation } from '../../../lib/host/standalone.ts'
import { runInSlices } from '../../../lib/time/slices.ts'
import { rangeOf } from './record.ts'
import { Rows, type Table, type Tables } from './rows.ts'

/** An open LMDB environment. Read from its tables directly, but write only through `rows`, which maintains the checksums. */
export interface Environment extends Tables {
  root: RootDatabase<Buffer, Buffer>
  rows: Rows
}

function refuseNativeModule(cause: unknown): never {
  const advice = standaloneInstallation()
    ? 'Install isthmus again, from the package or archive for this processor'
    : 'Its prebuilt Linux binaries need glibc 2.34 or musl. To compile it for this host, install python3, make and g++, ' +
      'and run "npm_config_build_from_source=true npm rebuild lmdb" in the directory of isthmus'
  throw new MeshError(
    'unsupported',
    `cannot load the native module of lmdb, which the agent's store needs: ${messageOf(cause).split('\n')[0]}. ${advice}`,
    { cause },
  )
}

/** Opens the LMDB environment. The file must be new or verified by `StoreGuard`, because LMDB does not check it. */
export async function openEnvironment(path: string, temporary: boolean): Promise<Environment> {
  const { open } = await import('lmdb').catch(refuseNativeModule)
  mkdirSync(path, { recursive: true, mode: 0o700 })
  const binary = { encoding: 'binary', keyEncoding: 'binary' } as const
  // overlappingSync, the default of lmdb-js, may resolve a write before it is on disk. Without it, a commit writes the data, calls
  // fdatasync, and then writes the meta page through O_DSYNC. eventTurnBatching creates a promise of its own that cannot be handled: a
  // failed commit (full disk) would end the process.
  const root = open<Buffer, Buffer>(path, { ...binary, overlappingSync: false, noSync: temporary, eventTurnBatching: false, maxDbs: 8 })
  // The file contains the CA's keys.
  chmodSync(join(path, 'data.mdb'), 0o600)
  const table = (name: string): Table => root.openDB<Buffer, Buffer>(name, binary)
  const tables = { entries: table('entries'), meta: table('meta'), leases: table('leases'), leased: table('leased') }
  return { root, ...tables, rows: new Rows(tables) }
}

/** Commits the writes of `work` before it returns. Returns the number of the commit, if there was one. */
export function commitSync({ root, rows }: Environment, work: () => void): number | undefined {
  return root.transactionSync(() => {
    rows.begin()
    work()
    return rows.finish()
  })
}

/** Returns copies of the keys under a prefix. Collect keys this way before deleting any: a cursor must not read pages that change. */
export function keysUnder(table: Table, prefix: Buffer, limit?: number): Buffer[] {
  return [...table.getKeys({ ...rangeOf(prefix), limit })].map(key => Buffer.from(key))
}

/**
 * Runs the remaining steps of an open child transaction in time slices. LMDB's writer thread waits for the transaction, and an exiting
 * process waits for that thread, so the transaction must be rolled back on exit. lmdb-js has no public method that does so synchronously.
 */
export function continueInSlices<T>({ root }: Environment, steps: Generator<void, T>): Promise<T> {
  const { env } = root as unknown as { env: { abortTxn(): void; resumeWriting(): void } }
  const rollBack = () => {
    env.abortTxn()
    env.resumeWriting()
  }
  process.once('exit', rollBack)
  return runInSlices(steps).finally(() => process.off('exit', rollBack))
}

/** lmdb-js rejects a failed commit at once and gives the reason in a second promise, which must be handled, too. */
export async function failureOf(error: unknown): Promise<string> {
  try {
    await (error as { commitError?: Promise<never> }).commitError
    return messageOf(error)
  } catch (reason) {
    // Remove the positions and page sizes from the message.
    return messageOf(reason).replace(/: Attempting to write page.*$/s, '')
  }
}
