/**
 * What makes this host's agent a node of its cluster: its key, its certificate, and how it recognises the servers. All of it is in one file,
 * which is replaced as a whole, so that a crash leaves the old identity or the new one. The key is written before it is used for the first time:
 * an agent that did not hear the answer of a server asks again with the same key, which costs no second use of a join token.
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
import type { JoinReply } from '../../../wire/node-link.ts'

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
  /** The highest generation of the cluster that this agent has seen. Servers of a lower one were replaced. */
  generation: z.number().default(0),
  /** The servers that live, as one of them has said, and the addresses that the agent was given at that time. Absent if the server is alone. */
  living: z.object({ servers: z.array(z.string()), given: z.string() }).optional(),
})
export type Identity = z.infer<typeof StoredIdentity>

const fileName = 'identity.json'
/** Lies beside the directory until the agent has joined: the directory says that it has. */
const newKeySuffix = '-key.pem'

export class IdentityFile {
  readonly #directory: string | undefined
  #kept: Identity | undefined
  #newKey: KeyObject | undefined

  /** Without a directory, as in `--dev`, the identity ends with the process. */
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
      // Throws if it is no certificate, or that of another key.
      if (new X509Certificate(identity.certPem).checkPrivateKey(createPrivateKey(identity.privateKeyPem))) return identity
    } catch {
      // Said below, without the text of the error, which may quote the key.
    }
    throw new MeshError('invalid', `${this.path} is damaged; remove it, and let this agent join again with a join token`)
  }

  write(identity: Identity): void {
    this.#kept = identity
    if (this.#directory === undefined) return
    const text = withChecksum(JSON.stringify(identity, null, 2))
    if (existsSync(this.#directory)) replaceFile(this.path, text, 0o600, { isSecret: true })
    else {
      // The directory appears with the file in it.
      const made = `${this.#directory}.new`
      makeDirectory(made)
      replaceFile(join(made, fileName), text, 0o600, { isSecret: true })
      renameSync(made, this.#directory)
    }
    rmSync(this.#directory + newKeySuffix, { force: true })
  }

  /** The key with which the agent joins: that of its identity, else that of an earlier attempt, else a new one. */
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
      // Damaged before it was used.
    }
    const key = await createKey()
    makeDirectory(dirname(this.#directory))
    replaceFile(path, pemOf(key), 0o600, { isSecret: true })
    return (this.#newKey = key)
  }
}

/** Checks the answer of a server before anything depends on it. `former`: what is kept of the identity before. */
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

/** The certificate says which partition the node is in. */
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
  return key.export({ type: 'pkcs8', format: 'pem' }) as string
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
