/**
 * Decides whether an agent is a server or a client of other servers, and how a client joins. A configuration that asks to join other agents
 * never silently starts a new cluster.
 */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { isIP } from 'node:net'
import { join as joinPath, resolve } from 'node:path'
import { splitHostPort } from '../../lib/net/address.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { defaultNodePort } from '../../wire/cluster/node-link.ts'
import { hasJoined, hasOwnData } from './own-data.ts'
import type { FileConfig } from './schema.ts'
import type { UnservedConfig } from './unserved.ts'

export interface ServerAddress {
  /** A name, an IPv4 or an IPv6 address without brackets. */
  host: string
  /** The node port of the server. */
  port: number
}

/** How a client agent joins its cluster. */
export interface JoinSettings {
  /** Servers in the order in which they are tried. Empty if only a join token or the data of an earlier join name them. */
  addresses: ServerAddress[]
  /** The text of a join token. */
  token?: string
  /** The key of `encrypt`. */
  encryptKey?: Buffer
  /** PEM files with CAs of the servers' certificates; absolute paths. */
  caFiles: string[]
  aclToken?: string
  /** If undefined, the servers' datacenter is used. */
  datacenter?: string
  /** If undefined, the partition of the join token or of an earlier join is used, else the default partition. */
  partition?: string
  retryIntervalMs: number
  /** Infinity means that the agent retries until it has joined. */
  maxAttempts: number
}

/** Consul's default LAN gossip port. */
const gossipPort = 8301
/** Lower limit of `retry_interval`, so that retries never run in a tight loop. */
const minRetryMs = 100

/**
 * The `server` key decides the role. Without it, an agent that has joined or is configured to join is a client, unless it already has a
 * cluster's data or is configured to start a cluster.
 */
export function isClient(file: FileConfig, { autoConfig, autoEncrypt }: UnservedConfig, dev: boolean): boolean {
  if (file.server !== undefined) return !file.server
  if (file.joinToken || hasJoined(file.dataDir)) return true
  if (file.store.etcd || dev || file.bootstrap || file.bootstrapExpect > 0 || hasOwnData(file.dataDir)) return false
  return file.retryJoin.length > 0 || file.startJoin.length > 0 || autoConfig?.enabled === true || autoEncrypt?.tls === true
}

/** Throws if a server is to be in another partition than the default one. */
export function refusePartitionOfServer({ partition }: FileConfig): void {
  if (!partition || partition === defaultPartition) return
  throw new MeshError(
    'invalid',
    `partition = "${partition}": this agent is a server, and servers are in the partition default, because they serve all partitions; remove the key, or make it a client: ${withToken}`,
  )
}

/** Returns a client's join settings. Reads no files: the caller must pass the result to `withFiles` for that. */
export function joinSettings(file: FileConfig, unserved: UnservedConfig, warnings: string[]): JoinSettings {
  const { joinToken: token, encrypt, datacenter, partition } = file
  const knowsServers = Boolean(token) || hasJoined(file.dataDir)
  if (unserved.autoConfig?.enabled && !knowsServers) {
    throw new MeshError('unsupported', `auto_config: agents do not join with a JWT; ${withToken}`)
  }
  const named = [...file.startJoin, ...file.retryJoin]
  const provider = named.map(providerOf).find(each => each !== undefined)
  if (provider !== undefined) {
    const text = `retry_join with provider=${provider}: agents do not ask others for the addresses of servers`
    if (!knowsServers) throw new MeshError('unsupported', `${text}; write a DNS name or the addresses, or ${withToken}`)
    warnings.push(`${text}; the servers are known from the join token`)
  }
  const { caFile, caPath } = [file.tls.internalRpc, file.tls.defaults, file].find(each => each.caFile || each.caPath) ?? {}
  const authorities = caFile || caPath
  const aclToken = file.acl.tokens.agent || file.acl.tokens.default
  return {
    addresses: addressesOf(named, file, unserved),
    ...(token && { token }),
    ...(encrypt && { encryptKey: Buffer.from(encrypt, 'base64') }),
    caFiles: authorities ? [resolve(authorities)] : [],
    ...(aclToken && { aclToken }),
    ...(datacenter && { datacenter }),
    ...(partition && { partition }),
    retryIntervalMs: Math.max(minRetryMs, file.retryIntervalMs),
    maxAttempts: file.retryMax || Infinity,
  }
}

/** Returns the servers of `retry_join` and `start_join`, without cloud auto-join entries (`provider=`). Throws for a malformed address. */
function addressesOf(named: string[], { ports }: FileConfig, unserved: UnservedConfig): ServerAddress[] {
  const nodePort = ports.server !== undefined && ports.server > 0 ? ports.server : defaultNodePort
  const gossipPorts = [gossipPort, unserved.ports?.serfLan]
  return named.filter(each => providerOf(each) === undefined).map(text => addressOf(text, nodePort, gossipPorts))
}

/** Returns the join addresses in a server's configuration. A server does not depend on them, so a malformed one is skipped. */
export function namedServers(file: FileConfig, unserved: UnservedConfig): ServerAddress[] {
  return [...file.startJoin, ...file.retryJoin].flatMap(text => {
    try {
      return addressesOf([text], file, unserved)
    } catch {
      return []
    }
  })
}

const withToken = 'make a join token on a server (isthmus join-token create) and start this agent with --join @FILE'

/** Returns an error message if a client has no server to join, else undefined. */
export function missingServers({ addresses, token }: JoinSettings, dataDir: string | undefined): string | undefined {
  if (addresses.length > 0 || token || hasJoined(dataDir)) return undefined
  return `this agent is a client, and no server is named; set retry_join, or ${withToken}; server = true makes a cluster of its own`
}

/** Reads the join token file, and lists the `ca_path` directory. The token file may be missing once the agent has joined. */
export function withFiles(join: JoinSettings, dataDir: string | undefined): JoinSettings {
  const { token, ...rest } = join
  const caFiles = join.caFiles.flatMap(path => {
    const isDirectory = statSync(path, { throwIfNoEntry: false })?.isDirectory()
    return isDirectory ? readdirSync(path).map(name => joinPath(path, name)) : [path]
  })
  if (!token?.startsWith('@')) return { ...join, caFiles }
  try {
    return { ...join, caFiles, token: readFileSync(token.slice(1), 'utf8').trim() }
  } catch (error) {
    if (hasJoined(dataDir)) return { ...rest, caFiles }
    throw new MeshError('invalid', `cannot read the join token: ${messageOf(error)}`, { cause: error })
  }
}

/** Extracts only the name of a cloud auto-join provider, because the rest of the entry may contain secrets. */
const providerOf = (text: string) => /(?:^|\s)"?provider"?="?([\w-]*)/.exec(text)?.[1]

/**
 * Parses a join address. A gossip port is replaced by the node port, because configurations for Consul name only the gossip port of a
 * server.
 */
function addressOf(text: string, nodePort: number, gossipPorts: readonly unknown[]): ServerAddress {
  const bare = text.replace(/^\[(.*)\]$/, '$1')
  if (isIP(bare) !== 0 || /^[\w.-]+$/.test(bare)) return { host: bare, port: nodePort }
  const address = splitHostPort(text)
  if (!address?.host) {
    throw new MeshError('invalid', `retry_join ${JSON.stringify(text)} is not an address; write the name or IP address of a server`)
  }
  return gossipPorts.includes(address.port) ? { host: address.host, port: nodePort } : address
}
