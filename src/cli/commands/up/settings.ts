/** Applies the flags of `isthmus up` to a host's settings, and refuses what cannot work before anything is installed. */
import { lookup } from 'node:dns/promises'
import { isIP } from 'node:net'
import { hostPort, isLoopbackHost, type HostPort } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isAnyAddress } from '../../../mesh/catalog/registration.ts'
import { peerNamePattern } from '../../../mesh/names/service-name.ts'
import { checkListenable } from '../../address.ts'
import type { CliContext } from '../../context.ts'
import { roles, type Host, type Runner } from './host.ts'
import { fromEnvironment } from '../../../api-client/settings.ts'
import { listeningAddresses } from '../../../lib/dial/listeners.ts'
import { type OperationFlags, applyOperationFlags } from './operation.ts'

export interface SettingFlags extends OperationFlags {
  name?: string
  /** False for --no-public. */
  public?: HostPort | false
  bind?: string
}

/** A flag that is left out keeps its stored value. Nothing is saved. */
export async function applyFlags(host: Host, runner: Runner, flags: SettingFlags, context: CliContext): Promise<void> {
  const { settings } = host
  const { name = settings.name, bind = settings.bind } = flags
  if (!peerNamePattern.test(name))
    throw new UserError('Give this host the name that partners will see, in lower-case letters, digits and dashes: --name NAME')
  if (host.exists && name !== settings.name)
    throw new UserError(`This host is named ${settings.name}, and its certificates carry that name. To start anew: isthmus down --purge`)
  if (isIP(bind) === 0 || isAnyAddress(bind)) throw new UserError('--bind needs one fixed IP address of this host, such as 10.0.0.5.')
  const held = new Set(roles.filter(role => runner.isRunning(role)).flatMap(role => host.listeners(role).map(each => each.port)))
  const wan = flags.public ? { ...flags.public, bind: await listenHost(flags.public, context) } : settings.public
  host.settings = { ...settings, name, bind, public: flags.public === false ? undefined : wan }
  applyOperationFlags(host, flags)
  const listeners = roles.flatMap(role => host.listeners(role))
  const clash = listeners.find(each => each.flag !== '--bind' && listeners.some(other => other !== each && other.port === each.port))
  if (clash)
    throw new UserError(
      `isthmus needs port ${clash.port} itself. Choose another one for ${clash.flag}, such as ${clash.flag === '--public' ? 8443 : 9102}.`,
    )
  // The agent retries a taken metrics port, so a stored one does not stop the host. It may also have opened that port for proxy-defaults.
  const { metrics } = host.settings
  if (
    metrics &&
    (metrics.port === settings.metrics?.port || (runner.isRunning('agent') && (await isCentralMetricsPort(host, metrics.port))))
  )
    held.add(metrics.port)
  for (const each of listeners) await checkListenable(held.has(each.port) ? { ...each, port: 0 } : each, each.flag)
  const [before, now] = [settings.public, host.settings.public].map(each => each && hostPort(each.host, each.port))
  if (before && before !== now)
    context.stderr.write(
      `Warning: partners and unused invitations still dial ${before}. If that no longer leads here, run for each: isthmus invite PARTNER --renew\n`,
    )
  await warnOfOtherAgent(host, context)
}

async function isCentralMetricsPort(host: Host, port: number): Promise<boolean> {
  const entry = await host
    .client()
    .json<{ Config?: Record<string, unknown> }>('GET', '/v1/config/proxy-defaults/global')
    .catch(() => undefined)
  return String(entry?.Config?.['envoy_prometheus_bind_addr']).endsWith(`:${port}`)
}

/** The next commands would change another cluster if a variable or the default port leads to it. */
async function warnOfOtherAgent({ agentUrl }: Host, context: CliContext): Promise<void> {
  const isDefaultTaken = (await listeningAddresses(8500)).length > 0
  const address = fromEnvironment(context, 'HTTP_ADDR') ?? (isDefaultTaken ? '127.0.0.1:8500' : agentUrl)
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
