/** `isthmus share --app`: puts a running app behind a sidecar before it is shared. If the share is refused, the registration is undone. */
import { lookup } from 'node:dns/promises'
import { InvalidArgumentError } from 'commander'
import { apiPath } from '../../api-client/api-path.ts'
import { doing } from '../../api-client/errors.ts'
import { ipv4Loopback } from '../../lib/dial/loopback.ts'
import { hostPort, isLoopbackHost, type HostPort } from '../../lib/net/address.ts'
import { UserError } from '../../lib/user-error.ts'
import { hostService } from '../../mesh/catalog/single-host.ts'
import { hostSource, sourceAddressKey } from '../../mesh/catalog/source-address.ts'
import { peerNamePattern, sidecarSuffix } from '../../mesh/names/service-name.ts'
import { parsePort, type AgentCall } from '../command.ts'
import { editEntry } from '../edit-entry.ts'
import { printNotes } from '../known-names.ts'
import { demandLocalAgent, ManagedService } from '../managed-service.ts'
import { connectError } from '../poll.ts'
import { networkAddress } from '../../lib/net/host-network.ts'
import { portLine, readPorts } from './import-ports.ts'

export interface App extends HostPort {
  protocol: string
}

const postgresPort = 5432

export function parseApp(text: string): App {
  const [, scheme, host, port = scheme === 'http' ? '80' : undefined] =
    /^(http|h2c|grpc|tcp):\/\/([\w.-]+|\[[\da-f:]+\])(?::(\d+))?\/?$/.exec(text.toLowerCase()) ?? []
  if (!scheme || !host || !port)
    throw new InvalidArgumentError(
      'write http://HOST:PORT, or h2c://, grpc:// or tcp://, without a path. For a database, or an app that speaks TLS itself, write tcp://.',
    )
  return { protocol: scheme === 'h2c' ? 'http2' : scheme, host: host.replaceAll(/[[\]]/g, ''), port: parsePort(port) }
}

/** Registers the app as the service that the command names, and then calls `share`. */
export async function withApp<T>(
  { client, args, flags, context }: AgentCall<{ sourceAddress?: string }>,
  app: App,
  share: () => Promise<T>,
): Promise<T> {
  demandLocalAgent(client, '--app')
  const name = args.join()
  if (!peerNamePattern.test(name)) throw new UserError('--app needs one service name, of lower-case letters, digits and dashes.')
  if ([hostService, 'mesh-gateway', 'consul'].includes(name) || name.endsWith(sidecarSuffix))
    throw new UserError(`isthmus uses the service name ${name} itself. Choose another one.`)
  const service = new ManagedService(client, name)
  if (await service.isTaken())
    throw new UserError(`A service ${name} is registered already. To share it, leave out --app. For another app, choose another name.`)
  const host = await listeningHost(app)
  // An app beyond loopback sees a network address anyway.
  const source = flags.sourceAddress ?? (isLoopbackHost(host) ? hostSource : undefined)
  if (source === hostSource && networkAddress() === undefined)
    throw new UserError(
      'The app would take the partner for a local client: avoiding that needs Linux and an IPv4 network address. If the app requires credentials from local clients too, add: --source-address 127.0.0.1',
    )
  const before = await service.read()
  const imported = isLoopbackHost(host) && (await readPorts(client)).find(each => each.LocalBindPort === app.port)
  const undo = [(): Promise<unknown> => service.write(before)]
  try {
    const setting = editEntry<{ Protocol: string }>(client, 'service-defaults', name, entry => {
      if (entry.Protocol === app.protocol) return undefined
      undo[1] = () =>
        'ModifyIndex' in entry
          ? client.call('PUT', '/v1/config', { body: entry })
          : client.call('DELETE', apiPath`/v1/config/service-defaults/${name}`)
      return { Protocol: app.protocol }
    })
    await doing(`setting the protocol of ${name}`, setting)
    await service.write({ LocalServiceAddress: host, LocalServicePort: app.port, Config: { [sourceAddressKey]: source } })
    await service.awaitSidecar()
    const result = await share()
    if (before && (undo.length > 1 || before.LocalServiceAddress !== host || before.LocalServicePort !== app.port))
      printNotes(context, [`the app of ${name} has changed for all its callers: it is now ${app.protocol} at ${hostPort(host, app.port)}`])
    if (imported) printNotes(context, [`${portLine(imported)}, so this share lets the partner call that service in your name`])
    if (app.port === postgresPort && !isLoopbackHost(source ?? ''))
      printNotes(context, [
        `PostgreSQL sees the partner at this host's network address. Give the partner a role with a password, add this line to pg_hba.conf, and reload:\n  host DATABASE ROLE ${isLoopbackHost(host) ? 'samehost' : 'samenet'} scram-sha-256`,
      ])
    return result
  } catch (error) {
    for (const step of undo) await step().catch(() => undefined)
    throw error
  }
}

/** Returns the host to register. A name stays a name, because a container's address changes, unless it stands for loopback. */
async function listeningHost({ host: given, port }: App): Promise<string> {
  const { address } = await lookup(given).catch(() => ({ address: given }))
  const host = ['0.0.0.0', '::', '::1'].includes(address) ? ipv4Loopback : isLoopbackHost(address) ? address : given
  const code = await connectError({ host, port })
  if (code === undefined) return host
  if (host === ipv4Loopback && (await connectError({ host: '::1', port })) === undefined)
    throw new UserError(
      `The app listens only on [::1]:${port}, where it would take the partner for a local client. Let it listen on ${host}.`,
    )
  const cause = /^(?:ENOTFOUND|EAI_)/.test(code) ? `The name ${host} has no address` : `Nothing listens at ${hostPort(host, port)}`
  throw new UserError(`${cause} (${code}), so nothing was shared. Start the app, or correct --app.`)
}
