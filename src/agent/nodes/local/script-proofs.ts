/**
 * Proves that this agent itself stored a script check. Stored records may come from a backup or from another agent's data, and such a
 * record must not run a program here. The proof is a MAC whose key is in a file beside the store, which no backup contains.
 */
import { createHmac, randomBytes, timingSafeEqual } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import type { StoredCheck } from './local-records.ts'

const keyBytes = 32

/** The dependencies of script checks that are registered through the API. */
export interface ApiPrograms {
  proofs: ScriptProofs
  /** True while ACLs deny by default, so that only authorized tokens can register script checks. */
  enforcesAcls: () => boolean
}

/** Sets up script checks from the API. Their key is stored beside the cluster key, in the data directory. */
export function apiPrograms({ keyFile }: { keyFile: string }, resolver: { readonly deniesByDefault: boolean }): ApiPrograms {
  return { proofs: new ScriptProofs(join(dirname(keyFile), 'script-check-key')), enforcesAcls: () => resolver.deniesByDefault }
}

export class ScriptProofs {
  readonly #file: string
  #key: Buffer | undefined

  constructor(file: string) {
    this.#file = file
  }

  /** Returns the proof for a check, and creates the key if there is none. */
  prove(stored: StoredCheck): string {
    this.#key ??= this.#read() ?? this.#create()
    return macOf(this.#key, stored)
  }

  isProven(stored: StoredCheck): boolean {
    if (typeof stored.proof !== 'string') return false
    this.#key ??= this.#read()
    if (this.#key === undefined) return false
    const expected = Buffer.from(macOf(this.#key, stored))
    const given = Buffer.from(stored.proof)
    return given.length === expected.length && timingSafeEqual(given, expected)
  }

  /** Returns undefined without a usable key. No check is proven then, and the next registration creates a new key. */
  #read(): Buffer | undefined {
    try {
      const key = Buffer.from(readFileSync(this.#file, 'utf8').trim(), 'base64url')
      return key.length === keyBytes ? key : undefined
    } catch {
      return undefined
    }
  }

  #create(): Buffer {
    const key = randomBytes(keyBytes)
    try {
      replaceFile(this.#file, `${key.toString('base64url')}\n`, 0o600, { isSecret: true })
    } catch (error) {
      throw new MeshError('unavailable', `cannot write the key of script checks: ${messageOf(error)}; make the data_dir writable`, {
        cause: error,
      })
    }
    return key
  }
}

/** The MAC covers everything that determines which program runs, and for which service. */
function macOf(key: Buffer, { check, definition }: StoredCheck): string {
  const text = JSON.stringify([check.checkId, check.serviceId, definition])
  return createHmac('sha256', key).update(text).digest('base64url')
}
