/**
 * The cluster key, which decrypts (opens) the secrets in the store. It has its own file beside the store, readable only by the agent's
 * user. The file has one key per line. The first key encrypts (seals) and all of them decrypt, so that a key can be rotated and the
 * archives of other clusters can be read.
 */
import { createHash, randomBytes } from 'node:crypto'
import { chmodSync, chownSync, readFileSync, renameSync, statSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { lockFile } from './data-dir-lock.ts'

export interface ClusterKey {
  /** Identifies the key in sealed values and messages, without revealing its secret. */
  id: string
  secret: Buffer
}

const secretBytes = 32
const prefix = 'isthmus-key-1:'
const head = `# Opens the secrets in this cluster's store and backups. Keep a copy, and keep it apart from them.\n`

export function keyFileOf(dataDir: string): string {
  // The path is absolute, because it is passed to commands that run in another directory.
  return resolve(dataDir, 'cluster-key')
}

/**
 * Path of the marker file that exists after a key rotation. Unused pages of the store may still hold values sealed with the former key, so
 * the next start copies the store without those pages.
 */
export function rotationMarkOf(keyFile: string): string {
  return `${keyFile}-changed`
}

/**
 * Path of the rotation marker that builds before data format 6 use. Such a build copies the store when it finds this marker, and only then
 * refuses a newer format. So this marker must not exist beside a store with checksums (format 6 or later).
 */
export function formerRotationMarkOf(keyFile: string): string {
  return `${keyFile}-rotated`
}

export function newClusterKey(): ClusterKey {
  return keyOf(randomBytes(secretBytes))
}

function keyOf(secret: Buffer): ClusterKey {
  return {
    id: createHash('sha256')
      .update(`${prefix}${secret.toString('hex')}`)
      .digest('hex')
      .slice(0, 16),
    secret,
  }
}

export function formatKeys(keys: readonly ClusterKey[]): string {
  return head + keys.map(({ id, secret }) => `${prefix}${secret.toString('base64url')}\n# ^ ${id}\n`).join('')
}

/** Parses the text of a key file. `source` names the file in errors, which never quote its contents. */
export function parseKeys(text: string, source: string): ClusterKey[] {
  const lines = text
    .split('\n')
    .map(line => line.trim())
    .filter(line => line !== '' && !line.startsWith('#'))
  const keys = lines.map(line => {
    const secret = Buffer.from(line.startsWith(prefix) ? line.slice(prefix.length) : '', 'base64url')
    if (secret.length !== secretBytes) {
      throw new MeshError(
        'invalid',
        `${source} is not a cluster key, or damaged: each line must read ${prefix}KEY; restore the file from a backup`,
      )
    }
    return keyOf(secret)
  })
  if (keys.length === 0) throw new MeshError('invalid', `${source} contains no cluster key; restore the file from a backup`)
  return keys
}

/** Undefined if there is no such file. */
export function readKeyFile(path: string): ClusterKey[] | undefined {
  let text: string
  try {
    text = readFileSync(path, 'utf8')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined
    throw new MeshError('unavailable', `cannot read the cluster key: ${messageOf(error)}; it must belong to the user of the agent`, {
      cause: error,
    })
  }
  return parseKeys(text, path)
}

export function writeKeyFile(path: string, keys: readonly ClusterKey[]): void {
  const isNew = statSync(path, { throwIfNoEntry: false }) === undefined
  replaceFile(path, formatKeys(keys), 0o600)
  chmodSync(path, 0o600)
  // If root creates the file, give it to the owner of the directory: the agent may run as that user.
  const { uid, gid } = statSync(dirname(path))
  if (isNew && process.getuid?.() === 0) chownSync(path, uid, gid)
}

/**
 * Appends keys to the file. They only decrypt, and the first key of the file still encrypts. If there was no file, the first added key
 * encrypts.
 */
export function addToKeyFile(path: string, added: readonly ClusterKey[]): void {
  change(path, present => {
    const missing = added.filter(({ id }, i) => [...present, ...added.slice(0, i)].every(each => each.id !== id))
    return [...present, ...missing]
  })
}

/** Adds a new key, which encrypts from then on. The previous keys stay in the file, to decrypt the values that they encrypted. */
export function addNewKey(path: string): ClusterKey {
  const key = newClusterKey()
  change(path, present => [key, ...present])
  return key
}

/** Moves or adds these keys to the front of the file, so that the first of them encrypts. */
export function putKeysFirst(path: string, keys: readonly ClusterKey[]): void {
  change(path, present => [...keys, ...present.filter(({ id }) => keys.every(each => each.id !== id))])
}

/** Writes the keys of a running agent back to the file if the file lacks the sealing key. Returns true if it wrote. */
export function repairKeyFile(path: string, keys: readonly ClusterKey[]): boolean {
  try {
    if (readKeyFile(path)?.some(({ id }) => id === keys[0]!.id)) return false
  } catch (error) {
    if (!(error instanceof MeshError && error.code === 'invalid')) throw error
    // Keep the damaged file: its intact lines may have keys that the agent has not read.
    renameSync(path, `${path}.damaged`)
  }
  putKeysFirst(path, keys)
  return true
}

/** Moves the key with this id to the front, which makes it the sealing key. */
export function withFirst(keys: readonly ClusterKey[], id: string): ClusterKey[] {
  return [...keys.filter(each => each.id === id), ...keys.filter(each => each.id !== id)]
}

/** Reads the reset file beside the key file, in which an operator declares a key as lost. Returns an empty string without one. */
export function readGivenUp(keyFile: string): string {
  try {
    return readFileSync(givenUpFileOf(keyFile), 'utf8').trim()
  } catch {
    return ''
  }
}

export function givenUpFileOf(keyFile: string): string {
  return `${keyFile}-reset`
}

/** Changes the key file under a lock. If a concurrent write dropped a key, the values sealed with it would be unreadable forever. */
function change(path: string, next: (present: readonly ClusterKey[]) => readonly ClusterKey[]): void {
  const lock = lockFile(`${path}.lock`, (file, who) => `${path} is being changed by ${who}; try again (if nothing does, remove ${file})`)
  try {
    const present = readKeyFile(path) ?? []
    const keys = next(present)
    if (keys.some(({ id }, i) => id !== present[i]?.id)) writeKeyFile(path, keys)
  } finally {
    lock.release()
  }
}
