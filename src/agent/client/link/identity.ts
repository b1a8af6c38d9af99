/**
 * The identity of a client agent as a node of its cluster: its key, its certificate, and the roots that verify servers. One file holds it
 * all and is replaced atomically, so a crash leaves either the old identity or the new one. The key is written before its first use: an
 * agent that missed the server's response retries with the same key, which does not consume a second use of the join token.
 */
import { createPrivateKey, X509Certificate, type KeyObject } from 'node:crypto'
import { existsSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { dirname, join } from 'node:path'
import * as z from 'zod'
import { verifiedText, withChecksum } from '../../../lib/text/checked-json.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { makeDirectory } from '../../lib/make-directory.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { createKey } from '../../../lib/tls/signing-request.ts'
import type { Validity } from '../../../lib/time/validity.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { parseSpiffeId } from '../../../mesh/names/spiffe.ts'
import type { JoinReply } from '../../../wire/cluster/node-link.ts'

const StoredIdentity = z.object({
  nodeId: z.string(),
  privateKeyPem: z.string(),
  /** Leaf, then intermediates. */
  certPem: z.string(),
  /** Roots of the cluster. */
  roots: z.array(z.string()).min(1),
  /** Digests of roots that the cluster no longer has. A join token does not make them trusted again, because they may be compromised. */
  formerRoots: z.array(z.string()).optional(),
  trustDomain: z.string(),
  datacenter: z.string(),
  /** Servers that the join token named, `host:port`. */
  servers: z.array(z.string()).default([]),
  /** The highest cluster generation that this agent has seen. A server with a lower one was replaced by a restore from backup. */
  generation: z.number().default(0),
  /**
   * `servers` are the live servers, as a server last listed them. `given` holds the addresses that were configured at that time. Absent in
   * a cluster with one server.
   */
  living: z.object({ servers: z.array(z.string()), given: z.string() }).optional(),
})
export type Identity = z.infer<typeof StoredIdentity>

const fileName = 'identity.json'
/**
 * Suffix of the file that holds the key before the agent has joined. That file is next to the identity directory and not inside it, because
 * the directory's existence means that the agent has joined.
 */
const newKeySuffix = '-key.pem'

export class IdentityFile {
  readonly #directory: string | undefined
  #kept: Identity | undefined
  #newKey: KeyObject | undefined

  /** Without a directory, as in `--dev`, the identity is held in memory only. */
  constructor(directory: string | undefined) {
    this.#directory = directory
  }

  get path(): string {
    return join(this.#directory ?? '', fileName)
  }

  get isMissing(): boolean {
    return this.#directory !== undefined && !existsSync(this.path)
  }

  /** Undefined if the agent has not joined yet. Throws if the file is damaged. */
  read(): Identity | undefined {
    if (this.#directory === undefined) return this.#kept
    const text = textOf(this.path)
    if (text === undefined) return undefined
    try {
      const identity = StoredIdentity.parse(JSON.parse(verifiedText(Buffer.from(text))))
      // Verify that the certificate parses and belongs to the key.
      if (new X509Certificate(identity.certPem).checkPrivateKey(createPrivateKey(identity.privateKeyPem))) return identity
    } catch {
      // The error below leaves out the original message, which may quote the private key.
    }
    throw new MeshError('invalid', `${this.path} is damaged; remove it, and let this agent join again with a join token`)
  }

  write(identity: Identity): void {
    this.#kept = identity
    if (this.#directory === undefined) return
    const text = withChecksum(JSON.stringify(identity, null, 2))
    if (existsSync(this.#directory)) replaceFile(this.path, text, 0o600, { isSecret: true })
    else {
      // Rename into place, so that the directory never exists without the file.
      const made = `${this.#directory}.new`
      makeDirectory(made)
      replaceFile(join(made, fileName), text, 0o600, { isSecret: true })
      renameSync(made, this.#directory)
    }
    rmSync(this.#directory + newKeySuffix, { force: true })
  }

  /** Returns the key to join with: the key of the stored identity, else the key of an earlier attempt, else a new one. */
  async key(): Promise<KeyObject> {
    const identity = this.read()
    if (identity) return createPrivateKey(identity.privateKeyPem)
    if (this.#newKey) return this.#newKey
    if (this.#directory === undefined) return (this.#newKey = await createKey())
    const path = this.#directory + newKeySuffix
    try {
      const text = textOf(path)
      if (text !== undefined) return (this.#newKey = createPrivateKey(text))
    } catch {
      // The key file is damaged. No identity depends on it yet, so create a new key.
    }
    const key = await createKey()
    makeDirectory(dirname(this.#directory))
    replaceFile(path, pemOf(key), 0o600, { isSecret: true })
    return (this.#newKey = key)
  }
}

/**
 * Validates a server's join reply and builds the identity from it. The last parameter has the fields to carry over from the previous
 * identity.
 */
export function identityOf(
  reply: JoinReply,
  key: KeyObject,
  servers: readonly string[],
  { generation = 0, living }: Partial<Pick<Identity, 'generation' | 'living'>> = {},
): Identity {
  const { nodeId, certPem, roots, trustDomain, datacenter } = reply
  const isOwn =
    readable(() => new X509Certificate(certPem).checkPrivateKey(key)) && roots.every(pem => readable(() => new X509Certificate(pem).ca))
  if (!isOwn || roots.length === 0) {
    throw new MeshError('unavailable', 'the server answered with a certificate that is not for the key of this agent; look at its log')
  }
  return {
    nodeId,
    privateKeyPem: pemOf(key),
    certPem,
    roots,
    trustDomain,
    datacenter,
    servers: [...servers],
    generation,
    ...(living && { living }),
  }
}

/** Reads the node's partition from its certificate. */
export function partitionOfNode({ certPem }: Pick<Identity, 'certPem'>): string {
  const uri = (new X509Certificate(certPem).subjectAltName ?? '').split(', ').find(each => each.startsWith('URI:'))
  const identity = parseSpiffeId(uri?.slice('URI:'.length) ?? '')
  return identity?.kind === 'node' ? identity.partition : defaultPartition
}

export function validityOf({ certPem }: Pick<Identity, 'certPem'>): Validity {
  const { validFrom, validTo } = new X509Certificate(certPem)
  return { validAfterMs: Date.parse(validFrom), validBeforeMs: Date.parse(validTo) }
}

function pemOf(key: KeyObject): string {
  return key.export({ type: 'pkcs8', format: 'pem' })
}

function readable(check: () => boolean): boolean {
  try {
    return check()
  } catch {
    return false
  }
}

function textOf(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined
    throw new MeshError('unavailable', `cannot read ${path}: ${messageOf(error)}; let the user of this agent read it`, { cause: error })
  }
}
