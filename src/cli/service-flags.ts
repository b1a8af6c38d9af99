/** The flags that enrol a proxy and define its service without a file. */
import { setTimeout as delay } from 'node:timers/promises'
import { InvalidArgumentError, Option, type Command } from 'commander'
import { apiPath } from '../api-client/api-path.ts'
import { doing, hasReason } from '../api-client/errors.ts'
import { ipv6Loopback } from '../lib/dial/loopback.ts'
import { messageOf } from '../lib/errors.ts'
import { UserError } from '../lib/user-error.ts'
import type { ServiceSource } from '../registration/service-file.ts'
import { collectPairs, parsePort, type AgentCall } from './command.ts'
import { editEntry } from './edit-entry.ts'
import { withStartingAgent } from './process/absent-agent.ts'
import { memberMeta } from '../mesh/names/service-name.ts'
import { hostSource, isStatedSource, sourceAddressKey, sourceAddressMeta } from '../mesh/catalog/source-address.ts'
import { hostSourceProblem, networkAddress } from '../lib/net/host-network.ts'

export interface ServiceFlags {
  service?: string
  as?: string
  port?: number
  protocol?: string
  member?: string
  meta?: Record<string, string>
  sourceAddress?: string
  cacheDir?: string
}

/** Only declares --join. `agentCommand` performs the enrolment before it runs the command's action. */
export function withJoinFlag(command: Command): Command {
  const text = 'enrolment file from "isthmus join-token create --service NAME", with the address, the CA and the identity'
  return command.addOption(new Option('--join <file>', text).conflicts(['token', 'tokenFile']))
}

export function withServiceFlags(command: Command): Command {
  return withJoinFlag(command)
    .addOption(
      new Option('--port <port>', 'with --as: register an instance whose app listens on this port of 127.0.0.1')
        .argParser(parsePort)
        .conflicts('service'),
    )
    .addOption(
      new Option('--protocol <protocol>', "with --port: set the protocol in the service's service-defaults").choices([
        'tcp',
        'http',
        'http2',
        'grpc',
      ]),
    )
    .option(
      '--meta <key=value>',
      "with --port: metadata of this instance, such as version=v2 for a resolver's subsets; repeatable",
      collectPairs,
    )
    .option('--member <name>', 'with --port: the name of this instance for "isthmus share --members", such as kafka-0')
    .option(
      '--source-address <address>',
      `with --port: connect to the app from "host" (this host's network address; Linux), from a loopback address such as 127.0.0.6, or from and to ::1; default: host for partners, 127.0.0.1 for local callers`,
      parseSourceAddress,
    )
}

function parseSourceAddress(text: string): string {
  if (!isStatedSource(text)) throw new InvalidArgumentError('write host, ::1, or an IPv4 loopback address such as 127.0.0.6.')
  if (text === hostSource && process.platform !== 'linux') throw new InvalidArgumentError(`${hostSourceProblem()}.`)
  return text
}

/** Returns the service to register: a definition built from the flags, the file of --service, or undefined if there is neither. */
export function serviceSource(flags: ServiceFlags): ServiceSource | undefined {
  const { service, as: name, port, protocol, member, sourceAddress } = flags
  if (name !== undefined && port !== undefined) {
    const app = sourceAddress === ipv6Loopback && { local_service_address: ipv6Loopback }
    const connect = { sidecar_service: { proxy: { ...app, config: { [sourceAddressKey]: sourceAddress } } } }
    const meta = member ? { ...flags.meta, [memberMeta]: member } : flags.meta
    return { name, port, ...(meta && { meta }), ...(sourceAddress && { connect }) }
  }
  if (sourceAddress !== undefined)
    throw new UserError(
      `--source-address needs --as NAME --port PORT; in a registration, set ${sourceAddressKey} in the Proxy.Config of the sidecar`,
    )
  if (flags.meta) throw new UserError('--meta needs --as NAME --port PORT; in a registration, set Meta')
  if (member !== undefined) throw new UserError(`--member needs --as NAME --port PORT; in a registration, set Meta.${memberMeta}`)
  if ((port ?? protocol) !== undefined) throw new UserError('Write it as: --as NAME --port PORT [--protocol PROTOCOL]')
  return service
}

/** Writes the flags that apply to the whole service into its service-defaults. */
export async function applyServiceDefaults(call: AgentCall<ServiceFlags>): Promise<void> {
  // The sidecar still starts, because the network may not be up yet.
  if (call.flags.sourceAddress === hostSource && !networkAddress()) call.context.stderr.write(`Calls will fail: ${hostSourceProblem()}.\n`)
  await applyProtocol(call)
  // Do not wait for this write: the sidecar's own registration also contains the source address.
  void rememberSourceAddress(call).catch((error: unknown) =>
    call.context.stderr.write(`The source address applies only to this sidecar, because it cannot be stored: ${messageOf(error)}\n`),
  )
}

/**
 * Stores --source-address in the service-defaults. Otherwise a sidecar that is later started without the flag would connect from 127.0.0.1,
 * which the app may trust. ::1 is not stored, because it is the address of this one instance.
 */
async function rememberSourceAddress({ client, flags: { as: name, sourceAddress } }: AgentCall<ServiceFlags>): Promise<void> {
  if (sourceAddress === undefined || sourceAddress === ipv6Loopback) return
  // Write the service's effective protocol too, because a new service-defaults entry without a protocol would make the service tcp.
  const { Chain } = await client.json('GET', apiPath('/v1/discovery-chain/*', name!))
  await editEntry<{ Protocol: string; Meta: Record<string, string> }>(client, 'service-defaults', name!, ({ Protocol, Meta }) =>
    Meta?.[sourceAddressMeta] === sourceAddress
      ? undefined
      : { Protocol: Protocol ?? Chain.Protocol, Meta: { ...Meta, [sourceAddressMeta]: sourceAddress } },
  )
}

/**
 * Writes --protocol to the service-defaults. A proxy must be able to start while no server is reachable, from its own cache or its client
 * agent's, so the write is then retried in the background.
 */
async function applyProtocol({ client, flags, context }: AgentCall<ServiceFlags>): Promise<void> {
  const { as: name, protocol: Protocol, cacheDir } = flags
  if (Protocol === undefined) return
  const { cachedProxies } = await import('../proxy/control/cache.ts')
  const isCached = cacheDir !== undefined && cachedProxies(cacheDir).some(each => each.serviceId === name)
  const say = (text: string) => void context.stderr.write(`${text}\n`)
  const edit = () =>
    editEntry<{ Protocol: string }>(client, 'service-defaults', name!, entry => (entry.Protocol === Protocol ? undefined : { Protocol }))
  const setting = () => doing(`setting the protocol of ${name}`, edit())
  const settingLater = async (): Promise<void> => {
    try {
      await setting()
    } catch (error) {
      if (!hasReason(error, 'no-server')) return say(messageOf(error))
      return delay(retryMs, undefined, { ref: false }).then(settingLater)
    }
  }
  if (isCached) return void settingLater()
  await withStartingAgent(setting, { cacheDir, say }).catch((error: unknown) => {
    if (!hasReason(error, 'no-server')) throw error
    say(`The agent reaches no server. The protocol of ${name} will be set to ${Protocol} as soon as it does.`)
    void settingLater()
  })
}

const retryMs = 2000
