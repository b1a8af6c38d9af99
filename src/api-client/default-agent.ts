/**
 * Finds the agent for a command without an address. The default is 127.0.0.1:8500. If no agent listens there, this user's agent on port
 * 8501, which runs with `secure = true`, is used, or else the only agent of `isthmus up`. Other agents must be named, so that no command
 * reaches another cluster by accident. If this user's secure agent also listens on 8500, its HTTPS port is used, where it gets the token.
 */
import { existsSync } from 'node:fs'
import { get } from 'node:http'
import { connect } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { findOwnAgent, ownAgents, systemAgentHome } from '../lib/host/own-agents.ts'
import { isStarting } from '../lib/host/starting-host.ts'
import { UserError } from '../lib/user-error.ts'
import { fromEnvironment, type HttpFlags, type Environment } from './settings.ts'

const host = '127.0.0.1'
const usualPorts = { http: 8500, https: 8501 }
const connectTimeoutMs = 1000
const agentUnitOfUp = '/etc/systemd/system/isthmus-agent.service'
const pollMs = 500

/** Returns the flags, with the address of the agent on port 8501 added if that agent is the default. */
export async function withDefaultAgent(flags: HttpFlags, context: Environment, ports = usualPorts): Promise<HttpFlags> {
  if (namesAgent(flags, context)) return flags
  const agents = ownAgents(context.env['HOME'])
  const withHttp = agents.find(each => each.httpUrl === `http://${host}:${ports.http}`)
  if (withHttp) return { ...flags, httpAddr: withHttp.url }
  const ofUp = agents.filter(each => each.hostDirectory !== undefined)
  const secure = agents.find(each => portOf(each.url) === ports.https) ?? (ofUp.length === 1 ? ofUp[0] : undefined)
  if (secure === undefined) return flags
  return (await listens(ports.http)) && !(await isOtherProgram(ports.http)) ? flags : { ...flags, httpAddr: secure.url }
}

/**
 * Waits for this user's agent with `secure = true` to start, and resolves with the flags that reach it. A proxy may start before its agent,
 * whose address and CA are on disk only while the agent runs. Resolves with undefined if there is nothing to wait for: the address is plain
 * HTTP or a unix socket, another agent listens on the default port, or `isOver` returns true.
 */
export async function awaitOwnAgent(
  flags: HttpFlags,
  context: Environment,
  isOver: () => boolean,
  ports = usualPorts,
): Promise<HttpFlags | undefined> {
  const named = flags.httpAddr ?? fromEnvironment(context, 'HTTP_ADDR')
  const home = context.env['HOME']
  if (named !== undefined && /^(?:http|unix):/.test(named)) return undefined
  // The agent may have started since the caller looked for it.
  if (findOwnAgent(home, named)) return flags
  for (;;) {
    await delay(pollMs, undefined, { ref: false })
    if (isOver()) return undefined
    const found = await withDefaultAgent(flags, context, ports)
    if (findOwnAgent(home, found.httpAddr ?? named)) return found
    if (named === undefined && (await listens(ports.http))) return undefined
  }
}

/** If a command without an address finds nothing on the default port, adds the other running agents to its error. */
export async function withOtherAgents(error: unknown, flags: HttpFlags, context: Environment, ports = usualPorts): Promise<unknown> {
  if (!(error instanceof UserError) || namesAgent(flags, context) || !isRefused(error)) return error
  if (isStarting(context.env['HOME']))
    return new UserError('"isthmus up" is starting the agent of this host. Repeat this command.', error.exitCode, { cause: error })
  const own = ownAgents(context.env['HOME']).map(each => `  --http-addr ${each.url}`)
  if (own.length === 0 && existsSync(agentUnitOfUp) && !existsSync(`${systemAgentHome}/ca.pem`))
    return new UserError(`${error.message}\nThe unit isthmus-agent is stopped. On a host of "isthmus up", repeat that command as root.`)
  const hint =
    own.length > 0
      ? `Running agents of this user, with the flag to add:\n${own.join('\n')}`
      : existsSync(`${systemAgentHome}/ca.pem`)
        ? 'systemd runs an agent on this host. Repeat the command as root, for example with sudo.'
        : (await listens(ports.https))
          ? `Port ${ports.https} of this host is open. If an agent with --secure runs there as another user, add these flags:\n` +
            `  --http-addr https://${host}:${ports.https} --ca-file CA_FILE --token-file TOKEN_FILE\n` +
            'CA_FILE is a copy of ca.pem in the data_dir of the agent, which only root and its user can read. TOKEN_FILE has a token for you, which an operator makes with "isthmus acl token create".'
          : undefined
  return hint === undefined ? error : new UserError(`${error.message}\n${hint}`, error.exitCode, { cause: error })
}

/** True only for a response that no agent gives. In case of doubt, the port keeps the commands. */
export function isOtherProgram(port: number): Promise<boolean> {
  return new Promise(resolve => {
    const options = { host, port, path: '/v1/status/leader', agent: false, signal: AbortSignal.timeout(connectTimeoutMs) }
    get(options, response => {
      const { statusCode = 0, headers } = response
      resolve(statusCode === 404 || (statusCode < 400 && !headers['content-type']?.includes('json')))
      response.destroy()
    }).on('error', () => resolve(false))
  })
}

function namesAgent(flags: HttpFlags, context: Environment): boolean {
  return (flags.httpAddr ?? fromEnvironment(context, 'HTTP_ADDR')) !== undefined
}

function portOf(url: string): number {
  return Number(new URL(url).port)
}

function isRefused(error: unknown): boolean {
  if (!(error instanceof Error)) return false
  return (error as NodeJS.ErrnoException).code === 'ECONNREFUSED' || isRefused(error.cause)
}

/**
 * Tests whether something listens on the port. Only a refused connection gives false, because an agent that is slow to accept connections
 * should still be used.
 */
function listens(port: number): Promise<boolean> {
  return new Promise(resolve => {
    const socket = connect({ host, port, timeout: connectTimeoutMs })
    const finish = (answer: boolean) => {
      socket.destroy()
      resolve(answer)
    }
    socket.on('connect', () => finish(true))
    socket.on('timeout', () => finish(true))
    socket.on('error', (error: NodeJS.ErrnoException) => finish(error.code !== 'ECONNREFUSED'))
  })
}
