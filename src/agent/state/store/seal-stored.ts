/**
 * Seals the secrets that a data directory holds in plain text or under a former key, before its store is opened. LMDB leaves old values in
 * unused pages, so all records are copied to a new file. That file replaces the old one, which is then overwritten with zeros. A crash at
 * any point leaves a complete store, and the next start finishes the work.
 */
import { closeSync, existsSync, fsyncSync, linkSync, openSync, renameSync, rmSync, statSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import type { Seal } from './seal.ts'
import { keysUnder, openEnvironment, commitSync, type Environment } from './lmdb-environment.ts'
import { metaKeys, plainTables, type Table } from './rows.ts'
import { hasPlainSecret, keyIdsOf, openRecord, sealRecord, type SecretsOf } from './sealed-records.ts'

const maxBatch = { entries: 4096, bytes: 16 * 1024 * 1024 } as const

export interface StoredSecrets {
  plain: number
  /** Number of records that are sealed with a key other than the current one. */
  former: number
  /** Ids of the missing keys with which records are sealed. */
  closedWith: Set<string>
}

const fileOf = (dataDir: string) => join(dataDir, 'store', 'data.mdb')
const workOf = (dataDir: string) => join(dataDir, 'store-sealing')
const formerOf = (dataDir: string) => join(workOf(dataDir), 'former.mdb')

/** Counts the secrets under these prefixes that are in plain text, or sealed with a former or missing key. */
export async function findSecrets(dataDir: string, seal: Seal, secretsOf: SecretsOf, prefixes: readonly string[]): Promise<StoredSecrets> {
  finishErasing(dataDir)
  const found: StoredSecrets = { plain: 0, former: 0, closedWith: new Set() }
  if (!existsSync(fileOf(dataDir))) return found
  const { root, entries, rows } = await openEnvironment(join(dataDir, 'store'), false)
  try {
    // Filter by key first: most values have no secrets and need not be read.
    for (const key of prefixes.flatMap(prefix => keysUnder(entries, Buffer.from(prefix)))) {
      const name = key.toString()
      const secrets = secretsOf(name)
      if (secrets === undefined) continue
      const record = rows.record(key)!
      if (hasPlainSecret(record.value, secrets)) found.plain += 1
      if (keyIdsOf(record.value, secrets).some(id => id !== seal.keyId)) found.former += 1
      for (const id of openRecord(seal, name, record.value, secrets).closed) if (!seal.knows(id)) found.closedWith.add(id)
    }
  } finally {
    await root.close()
  }
  return found
}

/** Rewrites the store with all secrets sealed. Secrets that are sealed with a lost key are dropped. */
export async function sealStored(dataDir: string, seal: Seal, secretsOf: SecretsOf): Promise<void> {
  const from = await openEnvironment(join(dataDir, 'store'), false)
  const to = await openEnvironment(workOf(dataDir), false)
  try {
    // If the source has no checksums, the copy gets none either: the migration adds them when it raises the data format.
    const summary = from.rows.summary()
    if (summary) commitSync(to, () => to.rows.addChecksums(summary))
    for (const name of plainTables) {
      copyTable(from[name], to, (key, value) => {
        if (name !== 'meta' || !key.equals(metaKeys.summary)) to.rows.set(name, key, value)
      })
    }
    copyTable(from.entries, to, (key, bytes) => {
      const name = key.toString()
      const secrets = secretsOf(name)
      const record = from.rows.decode(key, bytes)
      if (secrets === undefined) return to.rows.putRecord(key, record, undefined)
      const opened = openRecord(seal, name, record.value, secrets).value
      if (opened) to.rows.putRecord(key, { ...record, value: sealRecord(seal, name, opened, secrets) }, undefined)
    })
  } finally {
    await Promise.all([from.root.close(), to.root.close()])
  }
  replaceStore(dataDir)
}

function copyTable(from: Table, to: Environment, put: (key: Buffer, value: Buffer) => void): void {
  let batch: [Buffer, Buffer][] = []
  let bytes = 0
  const write = () => {
    commitSync(to, () => {
      for (const [key, value] of batch) put(key, value)
    })
    batch = []
    bytes = 0
  }
  for (const { key, value } of from.getRange({})) {
    // Copy the key and the value, which are views of memory that LMDB reuses.
    batch.push([Buffer.from(key), Buffer.from(value)])
    bytes += value.length
    if (batch.length >= maxBatch.entries || bytes >= maxBatch.bytes) write()
  }
  write()
}

function replaceStore(dataDir: string): void {
  try {
    // Add a hard link to the old file, so that a later start can find and erase it if this process is killed.
    linkSync(fileOf(dataDir), formerOf(dataDir))
  } catch {
    // A file system without hard links: the former file is deleted without being overwritten.
  }
  syncDirectory(workOf(dataDir))
  renameSync(join(workOf(dataDir), 'data.mdb'), fileOf(dataDir))
  syncDirectory(join(dataDir, 'store'))
  finishErasing(dataDir)
}

/** Overwrites the former store file if it was replaced, and removes the working directory. */
function finishErasing(dataDir: string): void {
  const former = statSync(formerOf(dataDir), { throwIfNoEntry: false })
  if (former && former.ino !== statSync(fileOf(dataDir), { throwIfNoEntry: false })?.ino) erase(formerOf(dataDir), former.size)
  rmSync(workOf(dataDir), { recursive: true, force: true })
}

function erase(path: string, size: number): void {
  const zeros = Buffer.alloc(1024 * 1024)
  const file = openSync(path, 'r+')
  try {
    for (let at = 0; at < size; at += zeros.length) writeSync(file, zeros, 0, Math.min(zeros.length, size - at), at)
    fsyncSync(file)
  } finally {
    closeSync(file)
  }
}

function syncDirectory(path: string): void {
  const directory = openSync(path, 'r')
  try {
    fsyncSync(directory)
  } finally {
    closeSync(directory)
  }
}
