/**
 * The cluster key, which opens the secrets in the store. It lies in a file of its own beside the store, readable by the agent's user alone.
 * The file has one key a line: the first seals, all of them open, so that a key can be replaced and archives of other clusters be read.
 */
import { createHash, randomBytes } from 'node:crypto'
import { chmodSync, chownSync, readFileSync, renameSync, statSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { messageOf, MeshError } from '../../lib/errors.ts'
import { replaceFile } from '../../lib/host/replace-file.ts'
import { lockFile } from './data-dir-lock.ts'

export interface ClusterKey {
  /** Names the key in sealed values and messages; tells nothing of its secret. */
  id: string
  secret: Buffer
}

const secretBytes = 32
const prefix = 'isthmus-key-1:'
const head = `# Opens the secrets in this cluster's store and backups. Keep a copy, and keep it apart from them.\n`

export function keyFileOf(dataDir: string): string {
  // Absolute, because commands that run in another directory are told this path.
  return resolve(dataDir, 'cluster-key')
}

/**
 * Exists after a change of the key: unused pages of the store may still hold what the former one has sealed, and the next start copies the
 * store without them.
 */
export function rotationMarkOf(keyFile: string): string {
  return `${keyFile}-changed`
}

/** The mark of builds before format 6. They copy the store before they refuse its format, so they must not find theirs beside checksums. */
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

/** Reads the text of a key file. `source` names it in errors, which never quote it. */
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
  // Written by root for an agent of another user, whose directory this is.
  const { uid, gid } = statSync(dirname(path))
  if (isNew && process.getuid?.() === 0) chownSync(path, uid, gid)
}

/** Adds keys that only open to the file; the key that seals stays. The first one seals if there was no file. */
export function addToKeyFile(path: string, added: readonly ClusterKey[]): void {
  change(path, present => {
    const missing = added.filter(({ id }, i) => [...present, ...added.slice(0, i)].every(each => each.id !== id))
    return [...present, ...missing]
  })
}

/** Adds a new key, which seals from then on. The former ones still open what they have sealed. */
export function addNewKey(path: string): ClusterKey {
  const key = newClusterKey()
  change(path, present => [key, ...present])
  return key
}

/** Puts these keys before the others of the file. */
export function putKeysFirst(path: string, keys: readonly ClusterKey[]): void {
  change(path, present => [...keys, ...present.filter(({ id }) => keys.every(each => each.id !== id))])
}

/** Writes the keys of a running agent into the file again, unless it has the one that seals. Returns whether it had to. */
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

/** The key with this id seals. */
export function withFirst(keys: readonly ClusterKey[], id: string): ClusterKey[] {
  return [...keys.filter(each => each.id === id), ...keys.filter(each => each.id !== id)]
}

/** The key that an operator gives up, in a file beside that of the cluster key; empty for none. */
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

/** One change at a time: a key that got lost between reading and writing would close for good what it has sealed. */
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
