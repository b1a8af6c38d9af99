/**
 * The certificates that an edge gateway presents to clients, with their keys. There are three sources: the gateway's own leaf certificate;
 * inline-certificate entries, whose keys the gateway requests from its agent; and files, which are read again every few seconds. If a
 * certificate and key cannot be loaded, or do not match, the previous pair stays in use.
 */
import { createPrivateKey, X509Certificate } from 'node:crypto'
import { readFile, stat } from 'node:fs/promises'
import { createSecureContext } from 'node:tls'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { decode, encode } from '../../lib/shape.ts'
import type { EdgeCertificate } from '../../mesh/snapshot/edge-listener.ts'
import { edgeKeyPath, KeyRequest, KeyResponse } from '../../wire/proxies/edge-keys.ts'
import type { InternalClient } from '../../api-client/internal-client.ts'

export const certificateLimits = { checkEveryMs: 2000, fileBytes: 1024 * 1024 } as const

export interface KeyPair {
  certPem: string
  keyPem: string
}

export interface CertificatesOptions {
  agent: Pick<InternalClient, 'put'>
  proxyId: string
  logger: Logger
  onChange: () => void
}

type Named = Exclude<EdgeCertificate, { source: 'mesh' }>

interface Held {
  wanted: Named
  /** The value of `wanted` in the last finished attempt to load it. */
  tried?: Named
  pair: KeyPair | undefined
  /** The last problem that was logged for this certificate. */
  problem: string
  loading: Promise<void> | undefined
}

const keyOf = ({ source, name }: Named) => `${source} ${name}`

export class Certificates {
  readonly #options: CertificatesOptions
  readonly #held = new Map<string, Held>()
  readonly #abort = new AbortController()
  readonly #timer = setInterval(() => void this.#loadAll(), certificateLimits.checkEveryMs).unref()
  #own: KeyPair | undefined

  constructor(options: CertificatesOptions) {
    this.#options = options
  }

  /** Sets the certificates that are needed. Resolves after the first attempt to load each. */
  update(certificates: readonly EdgeCertificate[], own: KeyPair | undefined): Promise<void> {
    this.#own = own
    const wanted = new Map(certificates.flatMap(each => (each.source === 'mesh' ? [] : [[keyOf(each), each] as const])))
    for (const key of this.#held.keys()) if (!wanted.has(key)) this.#held.delete(key)
    for (const [key, each] of wanted) {
      const held = this.#held.get(key)
      if (held) held.wanted = each
      else this.#held.set(key, { wanted: each, pair: undefined, problem: '', loading: undefined })
    }
    return this.#loadAll()
  }

  /** Returns the loaded key pair of a certificate. The result is the same object until the pair changes. */
  pair(certificate: EdgeCertificate): KeyPair | undefined {
    return certificate.source === 'mesh' ? this.#own : this.#held.get(keyOf(certificate))?.pair
  }

  /** Returns why the last attempt to load the certificate failed, or an empty text. */
  problem(certificate: Named): string {
    return this.#held.get(keyOf(certificate))?.problem ?? ''
  }

  /** Returns the settings that `problem` is about. They differ from `certificate` until an attempt to load that has finished. */
  tried(certificate: Named): Named | undefined {
    return this.#held.get(keyOf(certificate))?.tried
  }

  /** Names of the certificates that could not be loaded yet. */
  get missing(): string[] {
    return [...this.#held.values()].flatMap(({ wanted, pair }) => (pair ? [] : [wanted.name]))
  }

  close(): void {
    clearInterval(this.#timer)
    this.#abort.abort()
  }

  async #loadAll(): Promise<void> {
    await Promise.all([...this.#held.values()].map(held => (held.loading ??= this.#load(held).finally(() => (held.loading = undefined)))))
  }

  async #load(held: Held): Promise<void> {
    const { logger, onChange } = this.#options
    const { wanted, pair: before } = held
    if (wanted.source === 'inline' && wanted.certPem === before?.certPem) return
    try {
      const pair = wanted.source === 'inline' ? await this.#ask(wanted.name) : await readPair(wanted)
      const isSame = pair.certPem === before?.certPem && pair.keyPem === before.keyPem
      const leaf = isSame ? undefined : checked(pair)
      held.problem = ''
      if (leaf === undefined) return
      held.pair = pair
      const isExpired = Date.parse(leaf.validTo) < Date.now()
      const text = isExpired ? 'loaded a certificate that has expired; clients will refuse it' : 'loaded a certificate'
      logger[isExpired ? 'warn' : 'info']({ certificate: wanted.name, until: new Date(leaf.validTo).toISOString() }, text)
      onChange()
    } catch (error) {
      this.#report(held, messageOf(error))
    } finally {
      held.tried = wanted
    }
  }

  #report(held: Held, problem: string): void {
    if (this.#abort.signal.aborted || held.problem === problem) return
    held.problem = problem
    const next = held.pair ? 'the previous one stays in use' : 'clients cannot connect with it'
    this.#options.logger.warn({ certificate: held.wanted.name, problem }, `cannot load a certificate; ${next}; retrying`)
  }

  async #ask(name: string): Promise<KeyPair> {
    const { agent, proxyId } = this.#options
    const answer = decode(KeyResponse, await agent.put(edgeKeyPath(proxyId), encode(KeyRequest, { name }), this.#abort.signal))
    if (!answer.ok) throw new Error("the agent's response is not a key")
    return answer.value
  }
}

async function readPair({ certFile, keyFile }: { certFile: string; keyFile: string }): Promise<KeyPair> {
  const read = async (file: string) => {
    const facts = await stat(file)
    if (!facts.isFile() || facts.size > certificateLimits.fileBytes) throw new Error(`${file} is not a file of at most 1 MiB`)
    return readFile(file, 'utf8')
  }
  return { certPem: await read(certFile), keyPem: await read(keyFile) }
}

function checked({ certPem, keyPem }: KeyPair): X509Certificate {
  const leaf = new X509Certificate(certPem)
  if (!leaf.checkPrivateKey(createPrivateKey(keyPem))) throw new Error('the private key does not match the first certificate')
  createSecureContext({ cert: certPem, key: keyPem })
  return leaf
}
