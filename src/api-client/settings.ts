/** Resolves the agent's address, TLS settings, token and partition from flags and the environment, in Consul's order. */
import type { AgentAddress } from '../lib/net/agent-address.ts'
import type { ClientTls } from '../lib/tls/client-tls.ts'
import { findOwnAgent, withCaOfUser } from '../lib/host/own-agents.ts'
import { UserError } from '../lib/user-error.ts'
import { partitionNameProblem } from '../mesh/names/partition-name.ts'
import type { Dialled } from './errors.ts'
import { checkToken } from './token.ts'

export interface Environment {
  env: Readonly<Record<string, string | undefined>>
}

/** The environment variable `ISTHMUS_NAME`, or else `CONSUL_NAME`. */
export function fromEnvironment(context: Environment, name: string): string | undefined {
  return context.env[`ISTHMUS_${name}`] || context.env[`CONSUL_${name}`] || undefined
}

/** The flags of every command that calls the API, as commander parses them. */
export interface HttpFlags {
  httpAddr?: string
  token?: string
  tokenFile?: string
  caFile?: string
  caPath?: string
  clientCert?: string
  clientKey?: string
  tlsServerName?: string
  datacenter?: string
  /** An empty string selects no partition, and overrides the environment. */
  partition?: string
  stale?: boolean
}

/** Converts an agent's address into the equivalent flags. */
export function flagsFor({ url, token, tokenFile, partition, tls = {} }: AgentAddress): HttpFlags {
  const { caFile, caPath, certFile, keyFile, serverName } = tls
  const flags = {
    httpAddr: url,
    token,
    tokenFile,
    partition,
    caFile,
    caPath,
    clientCert: certFile,
    clientKey: keyFile,
    tlsServerName: serverName,
  }
  return Object.fromEntries(Object.entries(flags).filter(([, value]) => value !== undefined))
}

const defaultAddress = '127.0.0.1:8500'

export interface Target extends Dialled {
  /** Token file of an agent that this user runs. Used if no token is given. */
  ownTokenFile: string | undefined
  /** Undefined without TLS. */
  tls: ClientTls | undefined
}

export function targetOf(flags: HttpFlags, context: Environment): Target {
  const given = flags.httpAddr ?? fromEnvironment(context, 'HTTP_ADDR')
  const found = findOwnAgent(context.env['HOME'], given)
  const text = given ?? defaultAddress
  if (text.startsWith('unix://')) {
    return { shown: text, authority: undefined, tls: undefined, ownTokenFile: undefined }
  }
  const scheme = (switchOf(context, 'HTTP_SSL') ?? found !== undefined) ? 'https' : 'http'
  let url: URL
  try {
    url = new URL(/^[a-z]+:\/\//i.test(text) ? text : `${scheme}://${text}`)
  } catch (error) {
    throw badAddress(text, error)
  }
  if ((url.protocol !== 'http:' && url.protocol !== 'https:') || url.hostname === '') throw badAddress(text)
  const secure = url.protocol === 'https:'
  const hasPort = url.port !== '' || /:\d+\/?$/.test(text)
  const port = url.port === '' ? (secure ? 443 : hasPort ? 80 : 8500) : Number(url.port)
  const tls = secure ? clientTls(flags, context) : undefined
  const own = tls && found && withCaOfUser(found, tls)
  if (tls && own && tls.caPath === undefined) tls.caFile ??= own.caFile
  if (tls && found?.pair && tls.certFile === undefined && tls.keyFile === undefined) Object.assign(tls, found.pair)
  return {
    // The token file's token may be sent only to the agent that wrote the file, so use it only if the agent's certificate is verified.
    ownTokenFile: tls?.verify ? own?.tokenFile : undefined,
    shown: `${url.protocol}//${url.hostname}:${port}`,
    authority: tls?.caFile ?? tls?.caPath,
    tls,
  }
}

function badAddress(text: string, cause?: unknown): UserError {
  return new UserError(
    `${JSON.stringify(text)} is not an address of an agent; write it as 127.0.0.1:8500, https://host:8501 or unix:///path/to/socket`,
    1,
    { cause },
  )
}

/** Flags win over the environment. */
function clientTls(flags: HttpFlags, context: Environment): ClientTls {
  const own = (flag: string | undefined, name: string) => flag ?? fromEnvironment(context, name)
  return {
    caFile: flags.caPath === undefined ? own(flags.caFile, 'CACERT') : flags.caFile,
    caPath: own(flags.caPath, 'CAPATH'),
    certFile: own(flags.clientCert, 'CLIENT_CERT'),
    keyFile: own(flags.clientKey, 'CLIENT_KEY'),
    serverName: own(flags.tlsServerName, 'TLS_SERVER_NAME'),
    verify: switchOf(context, 'HTTP_SSL_VERIFY') ?? true,
  }
}

/** Reads a boolean from the environment, in any form that `consul` accepts. */
function switchOf(context: Environment, name: string): boolean | undefined {
  const text = fromEnvironment(context, name)
  if (text === undefined) return undefined
  if (/^(?:1|t|true)$/i.test(text)) return true
  if (/^(?:0|f|false)$/i.test(text)) return false
  throw new UserError(`CONSUL_${name} is ${JSON.stringify(text)}; write true or false`)
}

/** The order of precedence is Consul's: --token, --token-file, the environment's token file, the environment's token. */
export function tokenOf(flags: HttpFlags, context: Environment): { token?: string; file?: string } {
  if (flags.token !== undefined) return { token: checkToken(flags.token) }
  const file = flags.tokenFile ?? fromEnvironment(context, 'HTTP_TOKEN_FILE')
  if (file !== undefined) return { file }
  const token = fromEnvironment(context, 'HTTP_TOKEN')
  return token === undefined ? {} : { token: checkToken(token) }
}

/** The flag wins over the environment, also if it is empty. */
export function namedPartition(flag: string | undefined, context: Environment): string | undefined {
  const text = flag ?? fromEnvironment(context, 'PARTITION') ?? ''
  const problem = partitionProblem(text)
  if (problem !== undefined) throw new UserError(flag === undefined ? `CONSUL_PARTITION: ${problem}` : problem)
  return text.toLowerCase() || undefined
}

export function partitionProblem(text: string): string | undefined {
  return text === '' ? undefined : partitionNameProblem(text.toLowerCase())
}
