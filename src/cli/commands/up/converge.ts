/** Brings the processes of a host into line with its settings and the installed program. A process that is up to date is not touched. */
import { createHash } from 'node:crypto'
import { readFileSync, realpathSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { apiPath } from '../../../api-client/api-path.ts'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { hostService, managedTag } from '../../../mesh/catalog/single-host.ts'
import { editEntry } from '../../edit-entry.ts'
import { poll } from '../../poll.ts'
import { validateConfig } from '../agent/validate.ts'
import { accessors, roles, type Host, type Role, type Runner } from './host.ts'

export function programPath(): string {
  return realpathSync(process.argv[1]!)
}

export function digest(content: string | Buffer): string {
  return createHash('sha256').update(content).digest('base64url')
}

/** Returns whether any process was started or replaced. */
export async function converge(host: Host, runner: Runner, stopped?: AbortSignal): Promise<boolean> {
  const { applied } = host.settings
  const of = (role: Role, more = '') => digest(host.agentUrl + host.configuration(role) + runner.definition(role) + more)
  const program = `${process.version} ${digest(readFileSync(join(dirname(programPath()), 'program', 'agent.cjs')))}`
  const wanted = { agent: of('agent', host.ownConfiguration()), gateway: of('gateway'), sidecars: of('sidecars'), program }
  const stale = roles.filter(role => !runner.isRunning(role) || applied?.[role] !== wanted[role])
  const isUpgrade = applied?.program !== program
  // The digests of stale processes are dropped first, so that the next run restarts them if this one fails.
  host.settings.applied = applied && { ...applied, ...Object.fromEntries(stale.map(role => [role, ''])) }
  host.save()
  // A mistake in the operator's own files must not stop an agent that works.
  if (runner.isRunning('agent') && host.ownConfiguration() !== '')
    await validateConfig([host.path('agent.d')], undefined, '\nNothing was restarted. Correct the file, and repeat "isthmus up".')
  runner.install()
  for (const role of roles) {
    stopped?.throwIfAborted()
    if (role !== 'agent') await provideToken(host, role)
    // Proxies keep serving while their agent restarts.
    if (stale.includes(role) || (isUpgrade && role === 'agent')) await runner.restart(role)
    else if (isUpgrade) await hotRestart(host, runner, role)
  }
  const path = '/v1/agent/health/service/id/mesh-gateway'
  if (!(await poll(async () => (await host.client().call('GET', path, {}, [404, 429, 503])).status === 200)))
    throw new UserError('The mesh gateway runs, but its health check fails. Its log has the cause.')
  if (host.settings.public)
    await editEntry<{ Peering: { PeerThroughMeshGateways: boolean } }>(host.client(), 'mesh', 'mesh', ({ Peering }) =>
      Peering?.PeerThroughMeshGateways ? undefined : { Peering: { ...Peering, PeerThroughMeshGateways: true } },
    )
  host.settings.applied = wanted
  host.save()
  return isUpgrade || stale.length > 0
}

/** Creates the proxy's ACL token unless the cluster has it, and stores its secret. */
async function provideToken(host: Host, role: keyof typeof accessors): Promise<void> {
  const client = host.client()
  const AccessorID = accessors[role]
  const services = await client.json<Record<string, { Service: string; Kind?: string; Tags: string[] }>>('GET', '/v1/agent/services')
  const managed = Object.values(services).flatMap(each => (!each.Kind && each.Tags.includes(managedTag) ? each.Service : []))
  const ServiceIdentities = (role === 'gateway' ? ['mesh-gateway'] : [...new Set([hostService, ...managed])]).map(ServiceName => ({
    ServiceName,
  }))
  const body = { AccessorID, Description: `${role} of "isthmus up"`, ServiceIdentities }
  const found = await client.call('GET', apiPath`/v1/acl/token/${AccessorID}`, {}, [403, 404])
  const token =
    found.status === 200 ? found : await doing(`creating the token of the ${role}`, client.call('PUT', '/v1/acl/token', { body }))
  host.write(`${role}.token`, `${(client.parse(token.body) as { SecretID: string }).SecretID}\n`, 0o600)
}

async function hotRestart(host: Host, runner: Runner, role: Role): Promise<void> {
  const former = host.pid(role)
  runner.beginHotRestart(role)
  // A successor writes the pid file once it serves.
  if (!(await poll(() => host.pid(role) !== former, 60_000)))
    throw new UserError(`The new version of the ${role} has not started, so the former one continues. Its log has the cause.`)
}
