/**
 * `isthmus connect redirect-traffic`: installs, prints or removes the nftables rules that redirect an app's connections to its transparent
 * sidecar.
 */
import { InvalidArgumentError, Option, type Command } from 'commander'
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { isIP } from 'node:net'
import type { AgentClient } from '../../../../api-client/client.ts'
import { InternalClient } from '../../../../api-client/internal-client.ts'
import type { HostPort } from '../../../../lib/net/address.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { createLogger } from '../../../../lib/log.ts'
import { parseNetwork } from '../../../../lib/net/network.ts'
import { UserError } from '../../../../lib/user-error.ts'
import type { Self } from '../../../../mesh/snapshot/snapshot.ts'
import { captureAddress, capturePorts, virtualNetwork } from '../../../../mesh/plan/transparent.ts'
import { loadSystemCalls } from '../../../../proxy/capture/system-sockets.ts'
import { SnapshotClient } from '../../../../proxy/control/snapshot-client.ts'
import { agentCommand, parsePort, say, wholeNumber } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { withJoinFlag } from '../../../service-flags.ts'
import { redirectRules, undoRules, type Redirection } from './redirect-rules.ts'

interface Flags {
  appUid?: number
  service?: string
  proxyUid?: number
  proxyGid?: number
  closeInboundUdp?: boolean
  openUdpPort?: string[]
  proxyId?: string
  nodeName?: string
  proxyInboundPort?: number
  proxyOutboundPort?: number
  dns?: boolean
  consulDnsIp?: string
  consulDnsPort?: number
  excludeInboundPort?: string[]
  excludeOutboundPort?: string[]
  excludeOutboundCidr?: string[]
  excludeUid?: number[]
  netns?: string
  print?: boolean
  undo?: boolean
  join?: string
  cacheDir?: string
}

const onHost = 'on a shared host, use --service NAME --app-uid USER'

export function registerRedirectTraffic(connect: Command, context: CliContext): void {
  const many =
    <T>(parse: (text: string) => T) =>
    (text: string, before: T[] = []) => [...before, parse(text)]
  const ofProxy = (flags: string, text: string) => new Option(flags, text).conflicts('proxyId')
  const command = agentCommand<Flags>(
    connect,
    'redirect-traffic',
    "Redirect an app's connections to its transparent sidecar",
    context,
    async ({ flags, client }) => {
      const redirection = flags.undo ? undefined : await redirectionOf(flags, client, context)
      const rules = redirection ? redirectRules(redirection) : undoRules(flags.appUid)
      if (flags.print) return void context.stdout.write(rules)
      if (redirection === undefined) return say(context, undo(rules, flags, context))
      // Only the host's own network namespace has this file.
      if (flags.appUid === undefined && flags.netns === undefined && existsSync('/proc/sys/net/core/netdev_max_backlog'))
        throw new UserError(
          `these rules would capture every user of this host and close its ports, also that of ssh: ${onHost}; or add --netns /proc/1/ns/net`,
        )
      nft(['-f', '-'], rules, flags, context)
      for (const warning of warningsOf(redirection, flags, context)) context.stderr.write(`Warning: ${warning}\n`)
      say(context, 'Successfully applied traffic redirection rules')
    },
  )
    .option(
      '--app-uid <user>',
      "on a shared host: capture only this user's connections; default: all TCP of the network namespace",
      parseUser,
    )
    .addOption(ofProxy('--service <name>', 'with --app-uid: the service whose sidecar gets them'))
    .option('--proxy-uid <user>', 'user of the sidecar, whose connections are not captured', parseUser)
    .option('--proxy-gid <id>', 'group of the sidecar; other programs of its user are then captured', wholeNumber)
    .option('--proxy-id <id>', "read the service and the ports from the agent's configuration of this sidecar")
    .option('--node-name <name>', "node of --proxy-id; default: the agent's")
    .addOption(ofProxy('--proxy-inbound-port <port>', 'public port of the sidecar').argParser(parsePort))
    .addOption(
      ofProxy('--proxy-outbound-port <port>', `capture port of the sidecar; default: ${capturePorts.outbound}`).argParser(parsePort),
    )
    .addOption(
      new Option('--dns', 'also redirect DNS queries to the sidecar, which resolves mesh names').conflicts([
        'consulDnsIp',
        'consulDnsPort',
      ]),
    )
    .option('--consul-dns-ip <ip>', 'instead of --dns: redirect DNS queries to this address', parseIp)
    .option(
      '--consul-dns-port <port>',
      'instead of --dns: redirect only queries to --consul-dns-ip (default: 127.0.0.1), to this port',
      parsePort,
    )
    .option('--exclude-inbound-port <port>', 'port or range FIRST:LAST that stays open; repeatable', many(parsePorts))
    .option('--exclude-outbound-port <port>', 'destination port or range that is not captured; repeatable', many(parsePorts))
    .option('--exclude-outbound-cidr <cidr>', 'destination address or network that is not captured; repeatable', many(parseCidr))
    .option('--exclude-uid <user>', 'user whose connections are not captured; repeatable', many(parseUser))
    .addOption(new Option('--close-inbound-udp', 'drop UDP from other hosts, except responses').conflicts('appUid'))
    .option('--open-udp-port <port>', 'with --close-inbound-udp: port or range that stays open; repeatable', many(parsePorts))
    .option('--netns <path>', 'network namespace to change, such as /var/run/netns/web')
    .option('--print', 'print the rules for nft -f instead of applying them')
    .option('--undo', 'remove the rules of the network namespace, or those of --app-uid')
  withJoinFlag(command)
    .option('--cache-dir <dir>', 'with --join: that of the sidecar, which has enrolled there; default: ~/.isthmus of --proxy-uid')
    .hook('preAction', () => {
      const { join, cacheDir, proxyUid } = command.opts<Flags>()
      if (join === undefined) return
      command.setOptionValue('borrowsEnrolment', true)
      const home = cacheDir === undefined && proxyUid !== undefined && proxyUid !== process.getuid?.() && homeOf(proxyUid)
      if (home) command.setOptionValue('cacheDir', `${home}/.isthmus`)
    })
}

async function redirectionOf(flags: Flags, client: AgentClient, { stderr }: CliContext): Promise<Redirection> {
  const { appUid, proxyUid, proxyId, consulDnsIp, consulDnsPort } = flags
  if (appUid === undefined && flags.service !== undefined) throw new UserError('--service needs --app-uid USER, the user that runs the app')
  if (appUid === undefined && proxyUid === undefined) throw new UserError(`-proxy-uid is required; ${onHost}`)
  if (proxyUid === undefined) throw new UserError('--app-uid needs --proxy-uid USER, the user that runs the sidecar')
  if (appUid === proxyUid) throw new UserError("an app with the sidecar's user would not be captured: run them as different users")
  const self = proxyId === undefined ? undefined : await readSelf(proxyId, flags, client)
  const [service, inboundPort] = [self?.service ?? flags.service, self?.listen.port ?? flags.proxyInboundPort]
  if (appUid !== undefined && service === undefined) throw new UserError('--app-uid needs --service NAME or --proxy-id ID')
  if (appUid === undefined && inboundPort === undefined) throw new UserError('either -proxy-id or -proxy-inbound-port are required')
  const app = appUid === undefined ? undefined : { uid: appUid, address: captureAddress(service!) }
  if (!app && self?.metrics?.freeScrapeHost !== undefined)
    stderr.write('Warning: these rules close a free metrics port: state a port in envoy_prometheus_bind_addr, and repeat this command\n')
  const otherDns =
    (consulDnsIp ?? consulDnsPort) === undefined
      ? undefined
      : { host: consulDnsIp ?? '127.0.0.1', port: consulDnsPort ?? 53, changesOnlyPort: consulDnsPort !== undefined }
  return {
    app,
    inboundPort: inboundPort ?? 0,
    outboundPort: self?.transparent?.outboundPort ?? flags.proxyOutboundPort ?? capturePorts.outbound,
    dns: flags.dns ? { host: app?.address ?? '127.0.0.1', port: capturePorts.dnsRelay } : otherDns,
    excludedUids: [...(flags.proxyGid === undefined ? [proxyUid] : []), ...(flags.excludeUid ?? [])],
    proxyIds: flags.proxyGid === undefined ? undefined : { uid: proxyUid, gid: flags.proxyGid },
    openUdpPorts: flags.closeInboundUdp ? (flags.openUdpPort ?? []) : undefined,
    excludedInboundPorts: [...(flags.excludeInboundPort ?? []), ...(self ? ownPorts(self) : [])],
    excludedOutboundPorts: flags.excludeOutboundPort ?? [],
    excludedNetworks: flags.excludeOutboundCidr ?? [],
  }
}

/** Returns undefined if the `ss` program is missing or fails. */
function listenersAt({ host, port }: HostPort, flags: Flags, context: CliContext): { uid: number }[] | undefined {
  const { status, stdout } = run(['ss', '-Hltne', 'src', `${host}:${port}`], '', flags, context)
  if (status !== 0) return undefined
  return stdout
    .split('\n')
    .filter(Boolean)
    .map(line => ({ uid: Number(/ uid:(\d+)/.exec(line)?.[1] ?? 0) }))
}

/** Returns the ports on which the sidecar serves exposed paths, checks and metrics. They are excluded from inbound capture. */
function ownPorts({ expose, exposedChecks, metrics }: Self): string[] {
  return [...[...expose, ...(exposedChecks?.paths ?? [])].map(each => each.listenerPort), metrics?.scrape?.port].filter(Boolean).map(String)
}

async function readSelf(proxyId: string, { nodeName: node }: Flags, client: AgentClient): Promise<Self> {
  let self: Self | undefined
  const snapshots = new SnapshotClient({
    agent: new InternalClient({ ...client.endpoint, node }),
    proxyId,
    logger: createLogger({ level: 'error' }),
    onSnapshot: resources => (self = resources.get(`self/${proxyId}`)?.value as Self | undefined),
  })
  await snapshots.resubscribe()
  snapshots.close()
  const isUnknown = node === undefined && snapshots.permanentError?.error.code === 'not-found'
  const hint = isUnknown ? '; for a sidecar without a local agent, add --node-name (see: isthmus catalog nodes)' : ''
  if (self === undefined)
    throw new UserError(`cannot read the configuration of ${proxyId} from ${client.address}: ${snapshots.problem}${hint}`)
  if (self.transparent) return self
  throw new UserError(`${proxyId} is not transparent: set Mode = "transparent" in its registration, service-defaults or proxy-defaults`)
}

function undo(rules: string, flags: Flags, context: CliContext): string {
  const tables = () => nft(['list', 'tables'], '', flags, context)
  const before = tables()
  nft(['-f', '-'], rules, flags, context)
  const after = tables()
  const left = [...after.matchAll(/ isthmus_uid_(\d+)$/gm)].map(
    ([, uid]) => `Those of user ${uid} remain: remove them with --undo --app-uid ${uid}`,
  )
  return [before === after ? 'No such traffic redirection rules are installed' : 'Removed the traffic redirection rules', ...left].join(
    '\n',
  )
}

function* warningsOf({ app, outboundPort }: Redirection, flags: Flags, context: CliContext): Generator<string> {
  const listeners = listenersAt({ host: app?.address ?? '127.0.0.1', port: outboundPort }, flags, context)
  const other = app && listeners?.find(({ uid }) => uid !== flags.proxyUid && !flags.excludeUid?.includes(uid))
  if (other) yield `a program of user ${other.uid} has the capture port, so captured connections fail: stop it, or correct --proxy-uid`
  if (listeners?.length === 0) {
    const lost = flags.dns ? 'captured connections and all DNS queries' : 'captured connections'
    yield `no transparent sidecar${flags.service ? ` of ${flags.service}` : ''} listens yet, so ${lost} fail: start it, or check its name and Mode`
  }
  try {
    loadSystemCalls()
  } catch (error) {
    yield `unless the sidecar is an Envoy, ${messageOf(error)}`
  }
  if (/unreachable/.test(run(['ip', 'route', 'get', '240.0.0.1'], '', flags, context).stderr ?? ''))
    yield `connections to virtual addresses fail without a route: run ip route add ${virtualNetwork} dev lo`
}

function run(command: string[], input: string, { netns }: Flags, { env }: CliContext) {
  const [program, ...args] = netns === undefined ? command : ['nsenter', `--net=${netns}`, '--', ...command]
  return spawnSync(program!, args, { input, encoding: 'utf8', env: { PATH: `${env['PATH'] ?? '/usr/bin'}:/usr/sbin:/sbin`, LC_ALL: 'C' } })
}

function nft(args: string[], input: string, flags: Flags, context: CliContext): string {
  if (process.platform !== 'linux') throw new UserError('transparent proxying needs Linux: use "isthmus run --as" or --http-proxy')
  const { status, stdout, stderr, error } = run(['nft', ...args], input, flags, context)
  if (status === 0) return stdout
  const isMissing = error !== undefined && 'code' in error && error.code === 'ENOENT'
  if (isMissing && flags.netns !== undefined) throw new UserError('--netns needs nsenter: install the package util-linux')
  if (isMissing || status === 127) throw new UserError('nft was not found: install the package nftables')
  if (/not permitted|Permission denied/.test(stderr))
    throw new UserError(
      'changing firewall rules needs root or CAP_NET_ADMIN: use sudo; or call by name without root: isthmus run --as NAME -- PROGRAM',
    )
  throw new UserError(`no rule was changed, because nft failed: ${stderr?.trim() || messageOf(error)}`)
}

function parseUser(text: string): number {
  const uid = /^\d+$/.test(text) ? text : spawnSync('id', ['-u', '--', text], { encoding: 'utf8' }).stdout?.trim()
  if (!uid || Number(uid) >= 2 ** 32 - 1) throw new InvalidArgumentError('write the name of an existing user, or a numeric user id.')
  return Number(uid)
}

function homeOf(uid: number): string | undefined {
  return spawnSync('getent', ['passwd', String(uid)], { encoding: 'utf8' }).stdout?.split(':')[5]
}

function parsePorts(text: string): string {
  const [first, last = first, ...more] = text.split(/[:-]/).map(parsePort)
  if (more.length > 0 || last! < first!) throw new InvalidArgumentError('write a port, or a range such as 8000:8010.')
  return first === last ? `${first}` : `${first}-${last}`
}

function parseIp(text: string): string {
  if (isIP(text) === 0 || text.includes('%')) throw new InvalidArgumentError('write an IP address.')
  return text
}

function parseCidr(text: string): string {
  const network = parseNetwork(text)
  if (network === undefined && isIP(text) === 0) throw new InvalidArgumentError('write an IP address, or a network such as 10.0.0.0/8.')
  return network ? `${parseIp(network.address)}/${network.bits}` : parseIp(text)
}
