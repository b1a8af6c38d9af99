/**
 * The routes and the nftables rule that send the connections of this host's programs to virtual addresses to the sidecar of `host`. Only
 * locally created packets pass the hook `output`, so other machines and containers gain no access.
 */
import { spawnSync } from 'node:child_process'
import { UserError } from '../../../../lib/user-error.ts'
import { hostService } from '../../../../mesh/catalog/single-host.ts'
import { captureAddress, capturePorts, virtualNetwork } from '../../../../mesh/plan/transparent.ts'
import { synAck } from '../../proxies/connect/redirect-rules.ts'
import { toolEnvironment } from '../installation.ts'

/** 240.0.0.0/4 without 255.0.0.0/8, which has the broadcast address and no virtual ones. */
const networks = ['240.0.0.0/5', '248.0.0.0/6', '252.0.0.0/7', '254.0.0.0/8']
/** Marks the routes as those of isthmus. */
const metric = `metric ${capturePorts.outbound}`
const table = 'table ip isthmus_dns'
const inRange = 'ip daddr 240.0.0.0-254.255.255.255'
const address = captureAddress(hostService)

/** The socket at which the sidecars accept the redirected connections. */
export interface CaptureSocket {
  port: number
  uid: number
}

/** Deleting a missing table fails, so it is declared first. */
const withoutRules = `${table}\ndelete ${table}\n`

/**
 * The rules of `connect redirect-traffic` come first, so that an app with its own sidecar keeps its identity. The routes lead to loopback,
 * where a datagram would reach a local server, so whatever is not redirected is rejected. Another program may take the port while the
 * sidecars restart, so only a socket of their user can complete a handshake.
 */
function rules({ port, uid }: CaptureSocket): string {
  const ofOtherUser = `ct status dnat ip saddr ${address} tcp sport ${port} ${synAck} meta skuid != ${uid}`
  return `${withoutRules}${table} {
  chain capture { type nat hook output priority -99; ${inRange} meta l4proto tcp dnat to ${address}:${port}; }
  chain refuse { type filter hook output priority -98; ${inRange} reject; ${ofOtherUser} drop; }
}
`
}

/** Refuses a program that listens on all addresses, even if it runs as the sidecars' user, which is root with `--foreground`. */
function wildcardRule({ port }: CaptureSocket): string {
  const toWildcard = `ct status dnat ip daddr ${address} tcp dport ${port} socket wildcard 1`
  return `${table} {
  chain wildcard { type filter hook input priority -98; ${toWildcard} reject with tcp reset; }
}
`
}

function attempt(program: 'ip' | 'nft', args: string[], input?: string) {
  const result = spawnSync(program, args, { encoding: 'utf8', env: toolEnvironment, input, timeout: 10_000 })
  if (!result.error) return result
  const name = program === 'ip' ? 'iproute2' : 'nftables'
  throw new UserError(`--dns cannot run ${program} (${result.error.message}). Install the package ${name}.`)
}

function run(program: 'ip' | 'nft', args: string[], input?: string): string {
  const { status, stdout, stderr } = attempt(program, args, input)
  if (status === 0) return stdout
  const advice = /not permitted/.test(stderr) ? 'In a container, add the capability NET_ADMIN.' : 'The kernel needs nftables with NAT.'
  throw new UserError(`--dns cannot use ${program}: ${stderr.trim().split('\n')[0]}. ${advice}`)
}

/** nft cannot open the socket that Node provides as standard input, so the rules are an argument. */
const load = (text: string, ...flags: string[]) => run('nft', [...flags, text])

export interface Routes {
  /** `open` routes lead to the rule. `closed` ones fail every connection at once. */
  state: 'open' | 'closed' | 'missing'
  /** A route or address in the range that is not of isthmus. */
  conflict: string | undefined
}

/** Needs no privilege. */
export function readRoutes(): Routes {
  const lines = run('ip', ['-4', 'route', 'show', 'table', 'all', 'root', virtualNetwork]).split('\n')
  const own = lines.filter(line => line.includes(metric))
  const hasAll = (type: string) => networks.every(network => own.some(line => line.startsWith(`${type}${network} `)))
  const isUsed = (line: string) => /^(?:local )?2(?:4\d|5[0-4])\./.test(line) && !line.includes(metric)
  return { state: hasAll('') ? 'open' : hasAll('unreachable ') ? 'closed' : 'missing', conflict: lines.find(isUsed)?.trim() }
}

export function conflictText(route: string): string {
  return `this host already uses 240.0.0.0/4, the range of the virtual addresses (${route})`
}

/** Throws if the rule could not be installed. It changes nothing. */
export function checkRule(): void {
  load(rules({ port: capturePorts.outbound, uid: 0 }), '--check')
}

/** Installs whatever is missing. Without the rule, the routes still keep the packets on this host, and no local server can answer them. */
export function openRedirection({ state }: Routes, socket: CaptureSocket): void {
  try {
    const present = attempt('nft', ['list', ...table.split(' ')]).stdout
    const isCurrent = [`${address}:${socket.port}\n`, ' reject\n', `skuid != ${socket.uid} `].every(part => present.includes(part))
    // Linux before 5.10 cannot match a wildcard socket.
    if (!isCurrent && attempt('nft', [rules(socket) + wildcardRule(socket)]).status !== 0) load(rules(socket))
  } catch (error) {
    if (state !== 'closed') closeRoutes()
    throw error
  }
  if (state !== 'open') for (const network of networks) route(`replace ${network} dev lo src 127.0.0.1`)
}

/** Makes connections to virtual addresses fail at once, also if another program takes the port of the stopped sidecar. */
export function closeRedirection(): void {
  closeRoutes()
  load(withoutRules)
}

export function removeRedirection(): void {
  for (const network of networks) attempt('ip', ['route', 'del', ...`${network} ${metric}`.split(' ')])
  load(withoutRules)
}

function closeRoutes(): void {
  for (const network of networks) route(`replace unreachable ${network}`)
}

function route(command: string): void {
  run('ip', ['route', ...`${command} ${metric}`.split(' ')])
}
