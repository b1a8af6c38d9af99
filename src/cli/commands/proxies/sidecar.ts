/** `isthmus sidecar`: runs the sidecar of a registered service, runs all sidecars of a host, or registers a service and runs its sidecar. */
import { readdirSync } from 'node:fs'
import { Option, type Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { messageOf } from '../../../lib/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { sidecarId } from '../../../mesh/names/service-name.ts'
import type { PlaceFlags } from '../../../registration/registration.ts'
import { withStartingAgent } from '../../process/absent-agent.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { agentCommand, parseConnectionCount } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { inheritsSockets, runProxy, withProxyFlags, type ProxyFlags } from '../../process/proxy-process.ts'
import { withNameFlags, type NameFlags } from '../../name-flags.ts'
import { withPlaceFlags } from '../../place-flags.ts'
import { applyServiceDefaults, serviceSource, withServiceFlags, type ServiceFlags } from '../../service-flags.ts'
import type { ServiceSource } from '../../../registration/service-file.ts'
import { sidecarsOf } from '../../../registration/sidecars-of.ts'
import type { AgentService } from '../../../wire/api/agent.ts'

interface SidecarFlags extends ProxyFlags, PlaceFlags, NameFlags, ServiceFlags {
  for?: string
  id?: string
  all?: boolean
  tokenDir?: string
  maxConnections?: number
}

export function registerSidecar(program: Command, context: CliContext): void {
  const command = agentCommand<SidecarFlags>(program, 'sidecar', 'Run the sidecar of a service', context, async call => {
    const { client, flags } = call
    if (flags.all) return runAll(client, flags)
    if ((flags.tokenDir ?? flags.maxConnections) !== undefined) throw new UserError('--token-dir and --max-connections need --all')
    const { cacheDir, cachedPlan } = flags
    const service = serviceSource(flags)
    if (flags.as !== undefined && flags.port === undefined) throw new UserError('--as needs --port PORT, on which the app listens')
    if (service === undefined && (flags.node ?? flags.address) !== undefined)
      throw new UserError('--node and --address need --service FILE')
    const register = async (file: ServiceSource) => {
      // This module is imported on demand, because only a sidecar that registers its service needs the file parsers and health checks.
      const { chooseRegistration } = await import('../../../registration/choose.ts')
      return chooseRegistration({ file, kind: 'sidecar', inherits: inheritsSockets() }, oneOf(flags), client, context)
    }
    const registration = service === undefined ? undefined : await register(service)
    const proxyId =
      registration?.proxyId ??
      (await withStartingAgent(() => proxyIdOf(client, flags), { cacheDir, say: text => context.stderr.write(`${text}\n`) }))
    // Only the first process writes the service-defaults entry. Workers and the successors of a hot restart skip the write.
    if (!process.connected || !inheritsSockets()) await applyServiceDefaults(call)
    await runProxy(flags, {
      name: `sidecar ${proxyId}`,
      registration,
      async start(sockets, admin, logger, refusesCallers) {
        // The sidecar is imported only here, so that other commands start faster.
        const { startSidecar } = await import('../../../proxy/sidecar.ts')
        const agent = registration?.agent ?? client.endpoint
        const onUnknown = registration && (() => registration.again())
        const byName = { httpProxy: flags.httpProxy, localPorts: flags.upstream }
        return startSidecar({
          ...byName,
          proxyId,
          agent,
          admin,
          cacheDir,
          cachedPlan,
          remembersCluster: true,
          sockets,
          logger,
          report: registration?.report,
          onUnknown,
          refusesCallers,
        })
      },
    })
  })
  command
    .option('--for <service-id>', 'id of a registered service')
    .option('--as <name>', 'instead of --for: register an instance of this service')
    .option('--id <proxy-id>', 'id of the proxy, instead of --for')
    .option(
      '--service <file>',
      'register the service that this file defines, instead of --for: with the agent of this host, or at the server that --http-addr names',
    )
    .addOption(
      new Option('--all', 'instead of --for: serve every sidecar that is registered with the agent of this host').conflicts([
        'for',
        'id',
        'as',
        'service',
        'port',
        'protocol',
        'member',
        'meta',
        'sourceAddress',
        'join',
        'node',
        'address',
      ]),
    )
    .option('--token-dir <dir>', 'with --all: directory with a file SERVICE.token for each service')
    .option(
      '--max-connections <n>',
      'with --all: limit for each service, direction and worker (default: 4096 for each GiB of memory, up to 16384; less with a low ulimit -n)',
      parseConnectionCount,
    )
  withProxyFlags(withPlaceFlags(withNameFlags(withServiceFlags(command), { hasChild: false })))
}

async function runAll(client: AgentClient, flags: SidecarFlags): Promise<void> {
  const { cacheDir, cachedPlan, tokenDir, maxConnections, drainTime: drainMs } = flags
  if ((flags.httpProxy ?? flags.upstream) !== undefined)
    throw new UserError(
      'with --all, each service needs its own ports: instead of --http-proxy and --upstream, register its sidecar with Proxy.Config.isthmus_http_proxy_port or Proxy.Upstreams',
    )
  try {
    if (tokenDir !== undefined) readdirSync(tokenDir)
  } catch (error) {
    throw new UserError(`cannot read --token-dir (${messageOf(error)}): create the directory, readable by this user`)
  }
  await runProxy(flags, {
    name: 'sidecar --all',
    async start(sockets, admin, logger) {
      const { SharedSidecars } = await import('../../../proxy/shared/shared-sidecars.ts')
      return SharedSidecars.start({
        agent: client.endpoint,
        admin,
        cacheDir,
        cachedPlan,
        tokenDir,
        maxConnections,
        drainMs,
        sockets,
        logger,
      })
    },
  })
}

function oneOf(flags: SidecarFlags): SidecarFlags {
  if ((flags.for ?? flags.id) !== undefined) throw new UserError('give either --service FILE, --for SERVICE_ID or --id PROXY_ID')
  return flags
}

/** Timeout for looking up the proxy ID at the agent. It applies only if --cache-dir has the ID as a fallback. */
const agentTimeoutMs = 5000

/** Returns the value of --id, or else the ID of the only sidecar of the service of --for, like `connect envoy -sidecar-for`. */
export async function proxyIdOf(client: AgentClient, flags: Pick<SidecarFlags, 'for' | 'id' | 'cacheDir'>): Promise<string> {
  if ((flags.for === undefined) === (flags.id === undefined))
    throw new UserError('give either --for SERVICE_ID, --id PROXY_ID or --service FILE')
  if (flags.id !== undefined) return flags.id
  const { cachedProxies } = await import('../../../proxy/control/cache.ts')
  const kept = flags.cacheDir === undefined ? undefined : cachedProxies(flags.cacheDir).find(each => each.serviceId === flags.for)
  const signal = kept && AbortSignal.timeout(agentTimeoutMs)
  let services: Record<string, AgentService>
  try {
    const { status, body } = await doing(
      'retrieving the services of the agent',
      client.call('GET', '/v1/agent/services', signal && { signal }, [503]),
    )
    // 503 means that no server is available to resolve the token. The agent may still have the proxy's configuration cached for this token,
    // so use the cached ID or the default ID of a sidecar.
    if (status === 503) return kept?.proxyId ?? sidecarId(flags.for!)
    services = client.parse(body)
  } catch (error) {
    if (kept === undefined) throw error
    // The agent is down: start from the cache. The proxy connects to the agent once that is back.
    return kept.proxyId
  }
  const found = sidecarsOf(flags.for!, services)
  if (found.length === 1) return found[0]!
  if (found.length === 0 && (await isEnforcing(client))) {
    throw new UserError(
      `No sidecar proxy of ${flags.for} that this token may see, and ACLs are enforced: give a token with service:write for it (--token-file FILE), or register the service with "connect": {"sidecar_service": {}} first, with the agent of this host`,
    )
  }
  throw new UserError(
    found.length === 0
      ? `No sidecar proxy registered for ${flags.for}; register the service with "connect": {"sidecar_service": {}} first, with the agent of this host`
      : `More than one sidecar proxy registered for ${flags.for}: choose one with --id (${found.join(', ')})`,
  )
}

/** Returns false for a Consul agent, which has no /v1/acl/mode. */
async function isEnforcing(client: AgentClient): Promise<boolean> {
  const found = await client.json('GET', '/v1/acl/mode').catch(() => undefined)
  return found?.Mode === 'enforce'
}
