/** `isthmus connect envoy`: starts an Envoy as a sidecar or a gateway, or prints its bootstrap. The flags are Consul's. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Option, type Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { hostPort, type HostPort } from '../../../../lib/net/address.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { parseHostPort } from '../../../address.ts'
import { Child } from '../../../process/child.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import type { AgentService } from '../../../../wire/api/agent.ts'
import { fillPath } from '../../../../wire/api/path.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import { agentCommand, say } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { agentPlace, authorities, runToItsEnd, withGrpcFlags, type GrpcFlags } from './envoy-agent.ts'
import { gatewayKindOf, registerEnvoyGateway, withGatewayFlags, type EnvoyGatewayFlags } from './envoy-gateway.ts'
import { resolveHostNames } from './envoy-host-names.ts'
import { ownPartition } from '../../../own-partition.ts'
import { proxyIdOf } from '../sidecar.ts'

interface EnvoyFlags extends GrpcFlags, EnvoyGatewayFlags {
  sidecarFor?: string
  proxyId?: string
  nodeName?: string
  adminBind: HostPort
  adminAccessLogPath?: string
  envoyBinary: string
  bootstrap?: boolean
  centralConfig: boolean
  envoyReadyBindAddress?: string
  envoyReadyBindPort?: string
  prometheusBackendPort?: string
  prometheusScrapePath: string
  prometheusCaFile?: string
  prometheusCaPath?: string
  prometheusCertFile?: string
  prometheusKeyFile?: string
}

type Registered = Pick<AgentService, 'ID' | 'Partition' | 'Kind' | 'Service' | 'Address' | 'Proxy'> & { Port?: number }

export function registerEnvoy(connect: Command, context: CliContext): void {
  const command = agentCommand<EnvoyFlags>(
    connect,
    'envoy',
    'Run an Envoy as a sidecar or a gateway',
    context,
    async ({ client, flags, args }) => {
      const text = JSON.stringify(await bootstrapFor(await chooseProxy(flags, client, context), flags, client, context), undefined, 2)
      if (flags.bootstrap) say(context, text)
      else await runEnvoy(text, [flags.envoyBinary, ...args], context)
    },
  )
    .argument('[envoy-flags...]', 'after --: further flags of Envoy')
    .option('--sidecar-for <service-id>', 'id of a registered service')
    .option('--proxy-id <id>', 'id of the proxy')
    .option('--node-name <name>', 'the node of a proxy that is registered in the catalog, and not with this agent')
  withGatewayFlags(command)
  withGrpcFlags(command, true)
  command
    .addOption(
      new Option('--admin-bind <host:port>', "address of Envoy's admin server")
        .argParser(parseHostPort)
        .default({ host: '127.0.0.1', port: 19_000 }, '127.0.0.1:19000'),
    )
    .option('--admin-access-log-path <file>', 'where the admin server logs its requests')
    .option('--envoy-ready-bind-address <ip>', 'address of the /ready listener; requires --envoy-ready-bind-port')
    .option('--envoy-ready-bind-port <port>', 'port of the /ready listener')
    .option('--prometheus-scrape-path <path>', 'path at envoy_prometheus_bind_addr', '/metrics')
    .option('--prometheus-backend-port <port>', "serve metrics from this loopback port instead of Envoy's metrics")
    .option('--prometheus-cert-file <file>', 'certificate for serving metrics over TLS')
    .option('--prometheus-key-file <file>', 'private key for --prometheus-cert-file')
    .option('--prometheus-ca-file <file>', 'CA for optional client certificates on the metrics port')
    .option('--prometheus-ca-path <directory>', 'directory of such CA files')
    .option('--envoy-binary <file>', 'path of the Envoy binary', 'envoy')
    .option('--bootstrap', 'print the bootstrap, with the token, instead of running Envoy')
    .option('--no-central-config', 'leave out the Config of the registration and of proxy-defaults')
    .option('--envoy-version <version>', 'has no effect')
    .option('--ignore-envoy-compatibility', 'has no effect')
    .option('--omit-deprecated-tags', 'has no effect')
    .option('--enable-config-gen-logging', 'has no effect')
}

async function chooseProxy(flags: EnvoyFlags, client: AgentClient, { env }: CliContext): Promise<string> {
  const { proxyId = env['CONNECT_PROXY_ID'], sidecarFor = env['CONNECT_SIDECAR_FOR'] } = flags
  const kind = gatewayKindOf(flags)
  if (flags.nodeName !== undefined && (!proxyId || flags.register))
    throw new UserError('--node-name needs --proxy-id, of a proxy that is registered')
  if (kind === undefined) {
    if (flags.register) throw new UserError('--register is for --gateway; register a service with isthmus services register')
    if (!proxyId && !sidecarFor) throw new UserError('give --sidecar-for SERVICE_ID, --proxy-id PROXY_ID or --gateway KIND')
    return proxyId || proxyIdOf(client, { for: sidecarFor! })
  }
  if (flags.register) return registerEnvoyGateway(kind, proxyId, flags, client)
  if (proxyId) return proxyId
  const all = Object.values(await doing('retrieving the services of the agent', client.json('GET', '/v1/agent/services')))
  const found = all.filter(each => each.Kind === `${kind}-gateway` && (flags.service ?? each.Service) === each.Service).map(each => each.ID)
  if (found.length === 1) return found[0]!
  throw new UserError(
    found.length === 0
      ? `this agent has no ${kind} gateway; add --register`
      : `this agent has several: ${found.join(', ')}; choose one by --proxy-id`,
  )
}

async function registrationOf(proxyId: string, { nodeName }: EnvoyFlags, client: AgentClient): Promise<Registered> {
  if (nodeName === undefined) return client.json('GET', fillPath('/v1/agent/service/*', encodeURIComponent(proxyId)))
  const node = await client.json('GET', fillPath('/v1/catalog/node-services/*', encodeURIComponent(nodeName)))
  const found = node?.Services?.find(each => each.ID === proxyId)
  if (found === undefined) throw new UserError(`the node ${nodeName} has no such service; register it by /v1/catalog/register`)
  const { status, body } = await client.call('GET', apiPath('/v1/config/proxy-defaults/:name', 'global'), {}, [404])
  const central = status === 200 ? client.parse(body).Config : undefined
  return { ...found, Proxy: { ...found.Proxy, Config: { ...central, ...found.Proxy?.Config } } }
}

async function bootstrapFor(proxyId: string, flags: EnvoyFlags, client: AgentClient, context: CliContext): Promise<object> {
  const registered = await doing(`reading the proxy ${proxyId}`, registrationOf(proxyId, flags, client))
  if (!registered.Kind)
    throw new UserError(`${proxyId} is neither a sidecar nor a gateway; for the sidecar of a service, give --sidecar-for`)
  const kind = gatewayKindOf(flags)
  if (kind !== undefined && registered.Kind !== `${kind}-gateway`)
    throw new UserError(`${proxyId} is no ${kind} gateway, but a ${registered.Kind}; correct --gateway or --proxy-id`)
  // A service's token may lack permission for /v1/agent/self.
  const self = await client.json('GET', '/v1/agent/self').catch(() => undefined)
  const [datacenter = ''] = self ? [self.Config.Datacenter] : await client.json('GET', '/v1/catalog/datacenters')
  const { host, port } = flags.adminBind
  const ready = readyAddress(flags, registered)
  const { bootstrapOf } = await import('../../../../mesh/envoy/bootstrap.ts')
  const bootstrap = bootstrapOf({
    proxyId,
    nodeName: flags.nodeName,
    service: registered.Proxy?.DestinationServiceName || registered.Service,
    datacenter,
    partition: registered.Partition ?? (await ownPartition(client)),
    token: client.token ?? '',
    agent: agentPlace(flags, self, client, context),
    admin: { address: host === 'localhost' ? '127.0.0.1' : host, port },
    adminLog: flags.adminAccessLogPath,
    config: { ...(flags.centralConfig && registered.Proxy?.Config), ...(ready && { envoy_ready_bind_addr: ready }) },
    prometheus: prometheusOf(flags),
    env: context.env,
  })
  await resolveHostNames(bootstrap, context)
  return bootstrap
}

/**
 * Returns the address of Envoy's /ready listener. For an ingress or API gateway, the default is the registered port: the health check dials
 * that port, and nothing else listens on it.
 */
function readyAddress(
  { envoyReadyBindAddress: host, envoyReadyBindPort: port }: EnvoyFlags,
  { Kind, Address, Port = 0 }: Registered,
): string | undefined {
  if (!host !== !port) throw new UserError('give both --envoy-ready-bind-address and --envoy-ready-bind-port')
  if (host) return hostPort(host, portOf(port!, '--envoy-ready-bind-port'))
  return (Kind === 'ingress-gateway' || Kind === 'api-gateway') && Port > 0 ? hostPort(Address || '127.0.0.1', Port) : undefined
}

function prometheusOf(flags: EnvoyFlags) {
  const { prometheusScrapePath: path, prometheusBackendPort: port, prometheusCertFile: certFile, prometheusKeyFile: keyFile } = flags
  if (!path.startsWith('/')) throw new UserError('--prometheus-scrape-path must begin with /')
  const ca = flags.prometheusCaFile ?? flags.prometheusCaPath
  if ((certFile ?? keyFile ?? ca) !== undefined && !(certFile && keyFile))
    throw new UserError('metrics over TLS need --prometheus-cert-file and --prometheus-key-file')
  const tls = certFile && keyFile ? { certFile, keyFile, caPem: ca && authorities(ca) } : undefined
  return { path, backendPort: port === undefined ? undefined : portOf(port, '--prometheus-backend-port'), tls }
}

function portOf(text: string, flag: string): number {
  if (!/^\d{1,5}$/.test(text) || Number(text) < 1 || Number(text) > 65_535) throw new UserError(`${flag} must be a number from 1 to 65535`)
  return Number(text)
}

/** Passes the bootstrap in a file that only this user can read, and not as an argument, because it contains the ACL token. */
async function runEnvoy(bootstrap: string, [program, ...more]: readonly string[], context: CliContext): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), 'isthmus-envoy-'))
  const file = join(folder, 'bootstrap.json')
  writeFileSync(file, bootstrap, { mode: 0o600 })
  const restartsHot = more.some(each => /^--(?:disable-hot-restart|restart-epoch|base-id|parent-shutdown-time-s)/.test(each))
  // Drain immediately unless told otherwise. By default, Envoy takes minutes to make the clients of a replaced listener reconnect.
  const drains = more.some(each => each.startsWith('--drain-strategy')) ? [] : ['--drain-strategy', 'immediate']
  const args = [program!, '--config-path', file, ...(restartsHot ? [] : ['--disable-hot-restart']), ...drains, ...more]
  try {
    await runToItsEnd(
      new Child(args, { shell: false, env: {}, stdin: 'ignore' }, context),
      'Envoy',
      '; install Envoy, or name it by --envoy-binary',
    )
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}
