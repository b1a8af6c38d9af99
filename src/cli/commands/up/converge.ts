/** Brings the processes of a host into line with its settings and the installed program. */
import { readdirSync, rmSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import { hostTokenDescription } from '../../../mesh/acl/enrolled-tokens.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import { doing } from '../../../api-client/errors.ts'
import { noAddress } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { hostService, managedTag, wanBindPortKey } from '../../../mesh/catalog/single-host.ts'
import { editEntry } from '../../edit-entry.ts'
import { poll } from '../../poll.ts'
import { validateConfig } from '../cluster/agent/validate.ts'
import { type accessors, roles, type Role, Host } from './host.ts'
import { digest, programDigest, programPath } from './installation.ts'
import { reachesServer } from './join.ts'
import { planRestarts } from './restart-plan.ts'
import type { Runner } from './runner.ts'

/** Connected partners get this long to store a new public address before the former one closes. */
const announceMs = 2000

function configurationDigest(host: Host, runner: Runner, role: Role, configuration = host.configuration(role)): string {
  return digest(host.agentUrl + configuration + runner.definition(role) + (role === 'agent' ? host.ownConfiguration() : ''))
}

function isOnlyRebound(host: Host, runner: Runner): boolean {
  const former = new Host(host.directory)
  const isUpToDate = former.settings.applied?.gateway === configurationDigest(host, runner, 'gateway', former.configuration('gateway'))
  const hasMoved = former.settings.bind !== host.settings.bind
  former.settings.bind = host.settings.bind
  return hasMoved && isUpToDate && runner.isRunning('gateway') && former.configuration('gateway') === host.configuration('gateway')
}

/** `hasChanged` says whether any process was started or replaced. A joined host also starts without a server, from its caches. */
export async function converge(host: Host, runner: Runner, stopped?: AbortSignal): Promise<{ hasChanged: boolean; hasServer: boolean }> {
  const { applied } = host.settings
  const of = (role: Role) => configurationDigest(host, runner, role)
  const program = `${process.version} ${programDigest(programPath())}`
  const wanted = { agent: of('agent'), gateway: of('gateway'), sidecars: of('sidecars'), program }
  const running = roles.filter(role => runner.isRunning(role))
  const { actions, interim } = planRestarts({ applied, wanted, running, isOnlyRebound: isOnlyRebound(host, runner) })
  host.settings.applied = interim
  host.save()
  // A mistake in the operator's own files must not stop an agent that works.
  if (runner.isRunning('agent') && host.ownConfiguration() !== '')
    await validateConfig([host.path('agent.d')], undefined, '\nNothing was restarted. Correct the file, and repeat "isthmus up".')
  runner.install()
  let hasServer = true
  for (const role of roles) {
    stopped?.throwIfAborted()
    if (role === 'gateway') hasServer = await reachesServer(host)
    // A cluster that lacks the token may have lost its data. The proxies then keep serving with their rules, until a restore.
    const hadToken = role !== 'agent' && hasServer && (await provideToken(host, role))
    if (hadToken && (await dropForeignCache(host, role))) actions[role] = 'restart'
    if (role === 'gateway' && hasServer) await advertiseGateway(host, runner.isRunning(role))
    if (actions[role] === 'restart') await runner.restart(role)
    if (actions[role] === 'hot-restart') await hotRestart(host, runner, role)
  }
  const path = apiPath('/v1/agent/health/service/id/*', 'mesh-gateway')
  if (hasServer && !(await poll(async () => (await host.client().call('GET', path, {}, [404, 429, 503])).status === 200)))
    throw new UserError('The mesh gateway runs, but its health check fails. Its log has the cause.')
  host.settings.applied = wanted
  host.save()
  // The proxies of a joined host wait for a slow server, so the steps that were skipped may be possible now.
  if (!hasServer && actions.gateway !== 'keep' && (await reachesServer(host))) ({ hasServer } = await converge(host, runner, stopped))
  return { hasChanged: roles.some(role => actions[role] !== 'keep'), hasServer }
}

/** Makes invitations name the public address. A new address is sent to the partners while the gateway still listens at the former one. */
async function advertiseGateway(host: Host, isRunning: boolean): Promise<void> {
  const { public: wan } = host.settings
  if (!wan) return
  const client = host.client()
  await editEntry<{ Peering: { PeerThroughMeshGateways: boolean } }>(client, 'mesh', 'mesh', ({ Peering }) =>
    Peering?.PeerThroughMeshGateways ? undefined : { Peering: { ...Peering, PeerThroughMeshGateways: true } },
  )
  const gateway = (await client.json('GET', '/v1/agent/services'))['mesh-gateway']
  const former = gateway?.TaggedAddresses?.['wan']
  if (!isRunning || !former || former.Address === noAddress || (former.Address === wan.host && former.Port === wan.port)) return
  const body = {
    Kind: 'mesh-gateway',
    Name: 'mesh-gateway',
    Address: gateway.Address,
    Port: gateway.Port,
    TaggedAddresses: { wan: { Address: wan.host, Port: wan.port } },
    Proxy: { Config: { [wanBindPortKey]: former.Port, ...gateway.Proxy?.Config } },
  }
  await doing('announcing the public address', client.call('PUT', '/v1/agent/service/register', { body }))
  await delay(announceMs)
}

/** Creates the proxy's ACL token unless the cluster has it, and stores its secret. Returns true if the cluster had it. */
async function provideToken(host: Host, role: keyof typeof accessors): Promise<boolean> {
  const client = host.client()
  const AccessorID = host.accessors[role]
  const services = await client.json('GET', '/v1/agent/services')
  const managed = Object.values(services).flatMap(each => (!each.Kind && each.Tags.includes(managedTag) ? each.Service : []))
  const ServiceIdentities = (role === 'gateway' ? ['mesh-gateway'] : [...new Set([hostService, ...managed])]).map(ServiceName => ({
    ServiceName,
  }))
  const joinedHost = host.settings.joined && host.settings.name
  const body = { AccessorID, Description: hostTokenDescription(role, joinedHost), ServiceIdentities }
  const found = await client.call('GET', apiPath('/v1/acl/token/*', AccessorID), {}, [403, 404])
  const token =
    found.status === 200
      ? found
      : await doing(
          `creating the token of the ${role}`,
          client.call('PUT', '/v1/acl/token', { body, query: { 'joined-host': joinedHost } }),
        )
  const stored = client.parse(token.body)
  // A restored token lacks the apps that were added after the backup.
  const present = stored.ServiceIdentities ?? []
  const missing = ServiceIdentities.filter(({ ServiceName }) => !present.some(each => each.ServiceName === ServiceName))
  if (missing.length > 0) {
    const update = { body: { ...stored, ServiceIdentities: [...present, ...missing] } }
    await doing(`updating the token of the ${role}`, client.call('PUT', apiPath('/v1/acl/token/*', AccessorID), update))
  }
  host.write(`${role}.token`, `${stored.SecretID}\n`, 0o600)
  return found.status === 200
}

/**
 * A proxy that missed the restore of another cluster's backup refuses its agent, also after a restart from its cache. Deletes that cache,
 * and returns true if the process must be restarted.
 */
async function dropForeignCache(host: Host, role: Role): Promise<boolean> {
  // The commands that import this file must start quickly, and most of them read no cache.
  const { cachedProxies } = await import('../../../proxy/control/cache.ts')
  const cached = cachedProxies(host.path(role))
  if (cached.length === 0) return false
  const { TrustDomain } = await host.client().json('GET', '/v1/agent/connect/ca/roots')
  if (cached.every(each => each.trustDomain === TrustDomain)) return false
  host.settings.applied &&= { ...host.settings.applied, [role]: '' }
  host.save()
  for (const name of readdirSync(host.path(role))) if (name.endsWith('.json')) rmSync(host.path(role, name), { force: true })
  return true
}

async function hotRestart(host: Host, runner: Runner, role: Role): Promise<void> {
  const former = host.pid(role)
  await runner.beginHotRestart(role)
  // A successor writes the pid file once it serves.
  if (!(await poll(() => host.pid(role) !== former, 60_000)))
    throw new UserError(`The new version of the ${role} has not started, so the former one continues. Its log has the cause.`)
}
