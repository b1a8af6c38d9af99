/**
 * Lets programs find the local agents of their user. While it runs, an agent with `secure = true` keeps a folder `~/.isthmus/PORT` with its
 * address, its CA and a management token. Only that user can read the folder. A folder of another user, or of an agent that no longer runs,
 * is ignored. Root also finds the agent that systemd runs. If the disk of the home directory is full, the folder is in /dev/shm.
 */
import type { X509Certificate } from 'node:crypto'
import { chmodSync, existsSync, lstatSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { isLoopbackHost } from '../net/address.ts'
import { tlsConnectionOptions, type ClientTls } from '../tls/client-tls.ts'
import { nodeCrypto } from '../node-on-demand.ts'
import { isIssuedBy } from '../tls/certificate-chain.ts'
import { certificateBlocks } from '../tls/pem.ts'
import { isDiskFull } from './full-disk.ts'
import { pidRealm, processExists, startOfProcess } from './process-identity.ts'
import { replaceFile } from './replace-file.ts'

/** The `RuntimeDirectory` of the agent's systemd unit, which stands for its home. Only root can create it, so root trusts its owner. */
export const systemAgentHome = '/run/isthmus'

export interface OwnAgent {
  url: string
  /** The agent's plain HTTP address, if its configuration opens one. The token is never sent there. */
  httpUrl?: string | undefined
  /**
   * The CA file that verifies the agent. Undefined if the system roots, or a CA directory that the user specified, must be used instead.
   */
  caFile: string | undefined
  tokenFile: string
  /** Client certificate and key, if the agent verifies its clients. */
  pair: { certFile: string; keyFile: string } | undefined
  /** The certificate that the agent serves, if its configuration names one. Its CA may be unknown to the agent. */
  servedFile?: string | undefined
  /** The data directory of `isthmus up`, if that runs the agent. */
  hostDirectory?: string | undefined
}

/** The content of `agent.json`. The process is identified by its start time, too, because another one may get its pid after a crash. */
interface Description extends Pick<OwnAgent, 'url' | 'httpUrl' | 'pair' | 'servedFile' | 'hostDirectory'> {
  pid: number
  realm: string
  start: string
}

type Access = Pick<OwnAgent, 'url' | 'httpUrl' | 'pair' | 'servedFile' | 'hostDirectory'> & { ca: string; token: string }

/** Creates an agent's folder. Throws if the home directory is not writable. */
export function openOwnAgentFolder(home: string, agent: Access): OwnAgentFolder {
  try {
    return new OwnAgentFolder(home, agent)
  } catch (error) {
    if (!isDiskFull(error)) throw error
    const spare = spareHomeOf(home)
    if (!existsSync(spare)) mkdirSync(spare, { mode: 0o700 })
    if (!isPrivateDirectory(spare)) throw error
    return new OwnAgentFolder(spare, agent)
  }
}

function spareHomeOf(home: string): string {
  return `/dev/shm/isthmus-${process.getuid?.()}-${encodeURIComponent(resolve(home)).slice(-200)}`
}

/** Any user can create a name in /dev/shm. */
function isPrivateDirectory(path: string): boolean {
  if (!existsSync(path)) return false
  const found = lstatSync(path)
  return found.isDirectory() && found.uid === process.getuid?.() && (found.mode & 0o077) === 0
}

export class OwnAgentFolder {
  readonly #path: string
  readonly #description: string

  constructor(home: string, agent: Access) {
    this.#path = folderOf(home, Number(new URL(agent.url).port))
    mkdirSync(this.#path, { recursive: true, mode: 0o700 })
    for (const path of [join(home, '.isthmus'), this.#path]) chmodSync(path, 0o700)
    this.writeCa(agent.ca)
    this.#write('token', agent.token)
    const { url, httpUrl, pair, servedFile, hostDirectory } = agent
    const description: Description = {
      url,
      httpUrl,
      pair,
      servedFile,
      hostDirectory,
      pid: process.pid,
      realm: pidRealm(),
      start: startOfProcess('self'),
    }
    this.#description = JSON.stringify(description)
    this.#write('agent.json', this.#description)
  }

  get caFile(): string {
    return join(this.#path, 'ca.pem')
  }

  get tokenFile(): string {
    return join(this.#path, 'token')
  }

  writeCa(pem: string): void {
    this.#write('ca.pem', pem)
  }

  /** Removes the folder, unless another agent has taken it over: agents in different network namespaces can have the same port. */
  remove(): void {
    if (readText(join(this.#path, 'agent.json'))?.trimEnd() !== this.#description) return
    rmSync(this.#path, { recursive: true, force: true })
  }

  #write(name: string, content: string): void {
    replaceFile(join(this.#path, name), `${content.trimEnd()}\n`, 0o600)
  }
}

/** The running agent of this user at an address `host:port` or `https://host:port`. Undefined for plain HTTP. */
export function findOwnAgent(home: string | undefined, address: string | undefined): OwnAgent | undefined {
  const [, host, port] = /^(?:https:\/\/)?(\[[^\]]*\]|[^:/]*):(\d+)\/?$/i.exec(address ?? '') ?? []
  if (host === undefined) return undefined
  const agents = homesOf(home).flatMap(each => readFolder(folderOf(each, Number(port))) ?? [])
  return agents.find(agent => isSameHost(host, new URL(agent.url).hostname))
}

/** All running agents of this user. */
export function ownAgents(home: string | undefined): OwnAgent[] {
  return homesOf(home).flatMap(each => foldersIn(each).flatMap(name => readFolder(join(each, '.isthmus', name)) ?? []))
}

function homesOf(home: string | undefined): string[] {
  return [
    ...(home ? [home, ...[spareHomeOf(home)].filter(isPrivateDirectory)] : []),
    ...(process.getuid?.() === 0 ? [systemAgentHome] : []),
  ]
}

/**
 * Returns `agent` with the CA that the user specified, if every certificate in that CA file or directory belongs to the agent: it is in the
 * agent's own CA, or it issued the certificate that the agent serves. Otherwise returns undefined, because the user's CA could verify
 * another server at that address, which must not get the agent's token.
 */
export function withCaOfUser(agent: OwnAgent, { caFile, caPath }: Pick<ClientTls, 'caFile' | 'caPath'>): OwnAgent | undefined {
  if (caFile === undefined && caPath === undefined) return agent
  const given = certificatesIn(String(tlsConnectionOptions({ caFile, caPath }).ca))
  const known = new Set(certificatesOf(agent.caFile).map(each => each.fingerprint256))
  const issued = [...certificatesOf(agent.servedFile), ...given]
  const belongs = given.length > 0 && given.every(each => known.has(each.fingerprint256) || issued.some(other => hasIssued(each, other)))
  return belongs ? { ...agent, caFile } : undefined
}

function hasIssued(issuer: X509Certificate, certificate: X509Certificate): boolean {
  return issuer.fingerprint256 !== certificate.fingerprint256 && isIssuedBy(certificate, issuer)
}

function isVerifiedBy(authorities: X509Certificate[], served: X509Certificate[]): boolean {
  return served.some(each => authorities.some(ca => ca.fingerprint256 === each.fingerprint256 || hasIssued(ca, each)))
}

function certificatesOf(file: string | undefined): X509Certificate[] {
  return file === undefined ? [] : certificatesIn(readText(file) ?? '')
}

function certificatesIn(pem: string): X509Certificate[] {
  return certificateBlocks(pem).map(each => new (nodeCrypto().X509Certificate)(each))
}

function isSameHost(one: string, other: string): boolean {
  const [a, b] = [one, other].map(host => host.toLowerCase().replace(/^\[(.+)\]$/, '$1')) as [string, string]
  return a === b || (isLoopbackHost(a) && isLoopbackHost(b))
}

function folderOf(home: string, port: number): string {
  return join(home, '.isthmus', String(port))
}

function foldersIn(home: string): string[] {
  try {
    return readdirSync(join(home, '.isthmus'))
      .filter(name => /^\d+$/.test(name))
      .sort((a, b) => Number(a) - Number(b))
  } catch {
    return []
  }
}

function readFolder(path: string): OwnAgent | undefined {
  try {
    if (statSync(path).uid !== process.getuid?.() && !path.startsWith(`${systemAgentHome}/`)) return undefined
    const { url, httpUrl, pair, servedFile, hostDirectory, pid, realm, start } = JSON.parse(
      readFileSync(join(path, 'agent.json'), 'utf8'),
    ) as Description
    const isRunning = realm === pidRealm() && processExists(pid) && start === startOfProcess(pid)
    if (!isRunning) return undefined
    const caFile = join(path, 'ca.pem')
    const verifies = servedFile === undefined || isVerifiedBy(certificatesOf(caFile), certificatesOf(servedFile))
    return { url, httpUrl, pair, servedFile, hostDirectory, caFile: verifies ? caFile : undefined, tokenFile: join(path, 'token') }
  } catch {
    return undefined
  }
}

function readText(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return undefined
  }
}
