/** Applies the flags of `isthmus up` to a host's settings, and refuses what cannot work before anything is installed. */
import { lookup } from 'node:dns/promises'
import { isIP } from 'node:net'
import { withDefaultAgent, isOtherProgram } from '../../../api-client/default-agent.ts'
import { messageOf } from '../../../lib/errors.ts'
import { isLoopbackHost, type HostPort } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isAnyAddress } from '../../../mesh/catalog/registration.ts'
import { peerNamePattern } from '../../../mesh/names/service-name.ts'
import { checkListenable } from '../../address.ts'
import type { CliContext } from '../../context.ts'
import { roles, type Host, type Settings } from './host.ts'
import { fromEnvironment } from '../../../api-client/settings.ts'
import { listeningAddresses } from '../../../lib/dial/listeners.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import { type OperationFlags, applyOperationFlags } from './operation.ts'
import { joinedHosts } from './join.ts'
import type { Phases, Up } from './step.ts'

export interface SettingFlags extends OperationFlags {
  name?: string
  /** False for --no-public. */
  public?: HostPort | false
  listen?: HostPort | false
  bind?: string
}

/** A flag that is left out keeps its stored value. Nothing is saved. */
export async function settingsStep({ host, runner, flags, context }: Up<SettingFlags>): Promise<Phases> {
  const { settings } = host
  const { name = settings.name, bind = settings.bind } = flags
  if (!peerNamePattern.test(name))
    throw new UserError('Give this host the name that partners will see, in lower-case letters, digits and dashes: --name NAME')
  if (host.exists && name !== settings.name)
    throw new UserError(`This host is named ${settings.name}, and its certificates carry that name. To start anew: isthmus down --purge`)
  if (isIP(bind) === 0 || isAnyAddress(bind)) throw new UserError('--bind needs one fixed IP address of this host, such as 10.0.0.5.')
  if (settings.joined && flags.backupDir)
    throw new UserError('--backup-dir needs a server. Use it on the first host, and leave it out here.')
  const [stranded] = bind !== settings.bind && !settings.joined && runner.isRunning('agent') ? await joinedHosts(host.client()) : []
  if (stranded)
    throw new UserError(
      `${stranded} has joined at ${settings.bind}, and would miss all further changes. First run there: isthmus down --purge`,
    )
  const held = new Set(roles.filter(role => runner.isRunning(role)).flatMap(role => host.listeners(role).map(each => each.port)))
  const wan = flags.public ? { ...flags.public, bind: await listenHost(flags.public, context) } : settings.public
  host.settings = { ...settings, name, bind, public: flags.public === false ? undefined : wan }
  host.settings.listen = listenSetting(host.settings, flags)
  applyOperationFlags(host, flags)
  // Further hosts may have joined at the ports of a network address.
  if (!host.exists || isLoopbackHost(settings.bind)) await moveTakenPorts(host, held)
  const listeners = roles.flatMap(role => host.listeners(role))
  const clash = listeners.find(each => each.flag !== '--bind' && listeners.some(other => other !== each && other.port === each.port))
  if (clash)
    throw new UserError(
      `isthmus needs port ${clash.port} itself. Choose another one for ${clash.flag}, such as ${clash.flag === '--metrics' ? 9102 : 8443}.`,
    )
  // The agent retries a taken metrics port, so a stored one does not stop the host. It may also have opened that port for proxy-defaults.
  const { metrics } = host.settings
  if (
    metrics &&
    (metrics.port === settings.metrics?.port || (runner.isRunning('agent') && (await isCentralMetricsPort(host, metrics.port))))
  )
    held.add(metrics.port)
  for (const { flag, ...each } of listeners)
    await checkListenable(held.has(each.port) ? { ...each, port: 0 } : each, flag).catch((error: unknown) => {
      const advice = `\nIf a web server or load balancer forwards that port, name its target: --listen 127.0.0.1:8443`
      throw flag === '--public' ? new UserError(messageOf(error) + advice, 1, { cause: error }) : error
    })
  await warnOfOtherAgent(host, context)
  return {}
}

function listenSetting({ public: wan, listen: stored }: Settings, { listen }: SettingFlags): HostPort | undefined {
  if (listen && !wan) throw new UserError('--listen needs the address that partners dial: --public HOST:PORT')
  if (!wan || listen === false) return undefined
  if (!listen) return stored
  if (listen.port === 0 || (listen.host !== '' && isIP(listen.host) === 0))
    throw new UserError('--listen needs a port, or an IP address of this host and a port, such as 127.0.0.1:8443.')
  return { host: listen.host || wan.bind, port: listen.port }
}

/** Replaces the internal ports that other programs use, such as Streamlit's 8501. `held` has the ports of the host's running processes. */
async function moveTakenPorts(host: Host, held: ReadonlySet<number>): Promise<void> {
  const isTaken = async (port: number) => {
    try {
      for (const each of new Set([host.loopback, host.settings.bind])) await checkListenable({ host: each, port }, '--bind')
      return false
    } catch (error) {
      return ((error as Error).cause as NodeJS.ErrnoException).code === 'EADDRINUSE'
    }
  }
  for (const [name, usual] of Object.entries(host.ports)) {
    let port = usual
    while (!held.has(port) && (await isTaken(port))) port = nextPort(port)
    if (port !== usual) host.settings.ports = { ...host.settings.ports, [name]: port }
  }
}

/** Returns the port to try if this one is taken, such as 18501 for 8501. */
export function nextPort(port: number): number {
  return port + (port < 10_000 ? 10_000 : 10)
}

async function isCentralMetricsPort(host: Host, port: number): Promise<boolean> {
  const entry = await host
    .client()
    .json('GET', apiPath('/v1/config/proxy-defaults/:name', 'global'))
    .catch(() => undefined)
  return String(entry?.Config?.['envoy_prometheus_bind_addr']).endsWith(`:${port}`)
}

/** The next commands would change another cluster if a variable or the default port leads to it. */
async function warnOfOtherAgent({ agentUrl }: Host, context: CliContext): Promise<void> {
  const isDefaultTaken = (await listeningAddresses(8500)).length > 0 && !(await isOtherProgram(8500))
  const address =
    fromEnvironment(context, 'HTTP_ADDR') ??
    (isDefaultTaken ? '127.0.0.1:8500' : ((await withDefaultAgent({}, context)).httpAddr ?? agentUrl))
  if (!agentUrl.endsWith(address))
    context.stderr.write(
      `Warning: commands go to the agent at ${address}, not to this one. First run: export ISTHMUS_HTTP_ADDR=${agentUrl}\n`,
    )
}

/** The public port listens on all addresses, because the public address may belong to a router, and the host's own may change. */
async function listenHost({ host, port }: HostPort, { stderr }: CliContext): Promise<string> {
  if (isAnyAddress(host) || port === 0) throw new UserError('--public needs the address that partners dial, such as mesh.example.com:8443.')
  if (isLoopbackHost(host)) return host
  if (isIP(host) === 4) return '0.0.0.0'
  await lookup(host).catch(() =>
    stderr.write(`Warning: ${host} has no address in DNS, so no partner can connect. Create the record, or correct --public.\n`),
  )
  return checkListenable({ host: '::', port: 0 }, '--public').then(
    () => '::',
    () => '0.0.0.0',
  )
}
