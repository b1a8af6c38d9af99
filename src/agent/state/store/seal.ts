/**
 * Seals (encrypts) values with the cluster key, using AES-256-GCM. The ciphertext is bound to the record's key in the store, so a value
 * that is moved to another record does not decrypt. A sealed value is base64 of: version, id of the key, nonce, ciphertext, tag.
 */
import { createCipheriv, createDecipheriv, createHmac, hkdfSync, randomBytes, timingSafeEqual } from 'node:crypto'
import type { ClusterKey } from './cluster-key.ts'

const version = 1
const idBytes = 8
const nonceBytes = 12
const tagBytes = 16
const headBytes = 1 + idBytes + nonceBytes

interface Derived {
  id: string
  seals: Buffer
  proves: Buffer
}

export class Seal {
  /** Keys derived from the cluster keys. The first one seals, and all of them open. */
  #keys: readonly Derived[]
  #clusterKeys: readonly ClusterKey[]

  constructor(keys: readonly ClusterKey[]) {
    this.#keys = keys.map(derived)
    this.#clusterKeys = keys
  }

  /** The cluster keys themselves, for rewriting the key file. */
  get clusterKeys(): readonly ClusterKey[] {
    return this.#clusterKeys
  }

  /** The id of the key that seals. */
  get keyId(): string {
    return this.#keys[0]!.id
  }

  /** Replaces all keys, after the key file has changed. */
  replaceKeys(keys: readonly ClusterKey[]): void {
    this.#keys = keys.map(derived)
    this.#clusterKeys = keys
  }

  seal(value: Uint8Array, boundTo: string): string {
    const { id, seals } = this.#keys[0]!
    const head = Buffer.concat([Buffer.from([version]), Buffer.from(id, 'hex'), randomBytes(nonceBytes)])
    const cipher = createCipheriv('aes-256-gcm', seals, head.subarray(1 + idBytes))
    cipher.setAAD(Buffer.concat([head, Buffer.from(boundTo)]))
    return Buffer.concat([head, cipher.update(value), cipher.final(), cipher.getAuthTag()]).toString('base64')
  }

  /** Decrypts a value. Returns undefined if the key is unknown, or the value was altered or belongs to another record. */
  open(sealed: string, boundTo: string): Buffer | undefined {
    const key = this.#keys.find(({ id }) => id === keyIdOf(sealed))
    if (!key) return undefined
    const bytes = Buffer.from(sealed, 'base64')
    const head = bytes.subarray(0, headBytes)
    const end = bytes.length - tagBytes
    const decipher = createDecipheriv('aes-256-gcm', key.seals, head.subarray(1 + idBytes), { authTagLength: tagBytes })
    decipher.setAAD(Buffer.concat([head, Buffer.from(boundTo)]))
    decipher.setAuthTag(bytes.subarray(end))
    try {
      return Buffer.concat([decipher.update(bytes.subarray(headBytes, end)), decipher.final()])
    } catch {
      return undefined
    }
  }

  knows(keyId: string | undefined): boolean {
    return this.#keys.some(({ id }) => id === keyId)
  }

  /** Returns an HMAC of the message, which proves that the caller has the cluster key. */
  prove(message: Uint8Array): string {
    return createHmac('sha256', this.#keys[0]!.proves).update(message).digest('hex')
  }

  isProof(proof: string, message: Uint8Array): boolean {
    const expected = Buffer.from(this.prove(message))
    const given = Buffer.from(proof)
    return given.length === expected.length && timingSafeEqual(given, expected)
  }
}

/** Returns the id of the key that sealed a value; undefined if it is not a sealed value of a known version. */
export function keyIdOf(sealed: string): string | undefined {
  const head = Buffer.from(sealed.slice(0, 4 * headBytes), 'base64')
  const isSealed = head[0] === version && sealed.length >= (4 * (headBytes + tagBytes)) / 3
  return isSealed ? head.toString('hex', 1, 1 + idBytes) : undefined
}

function derived({ id, secret }: ClusterKey): Derived {
  const derive = (use: string) => Buffer.from(hkdfSync('sha256', secret, '', `isthmus ${use}`, 32))
  return { id, seals: derive('seal'), proves: derive('proof') }
}
