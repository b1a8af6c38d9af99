/** Adds a host to the cluster of another host of `isthmus up`, and removes it again. src/cli/README.md explains the credentials. */
import { randomUUID } from 'node:crypto'
import { rmSync } from 'node:fs'
import { AgentClient } from '../../../api-client/client.ts'
import { isNothingAnswers, responseOf, statusOf } from '../../../api-client/errors.ts'
import { messageOf } from '../../../lib/errors.ts'
import { silentLogger } from '../../../lib/log.ts'
import { isLoopbackHost, splitHostPort } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { sidecarsTokenMeta } from '../../../mesh/catalog/single-host.ts'
import { evictPath } from '../../../wire/sharing/access-report.ts'
import { decodeJoinToken, enrolPath, type JoinToken, loopbackAdvice } from '../../../wire/cluster/join-token.ts'
import { readTextValue } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { accessors as firstAccessors, type Host, roles } from './host.ts'
import { partlyPublic } from './public-address.ts'
import type { Runner } from './runner.ts'
import type { Phases, Up } from './step.ts'

export const rejoinSteps = (name: string) =>
  `run "isthmus join-token create --host ${name} > FILE" on the first host, and then "isthmus down" and "isthmus up --join FILE" on ${name}`

export interface JoinFlags {
  join?: string
  name?: string
  bind?: string
}

export async function joinStep({ host, runner, flags, context, former, fail }: Up<JoinFlags>): Promise<Phases> {
  const token = await readJoinFile(host, runner, flags, context).catch((error: unknown) => {
    if (!former.joined) throw error
    return fail(error, '--join has no effect')
  })
  if (!token) return {}
  const next = 'Next: repeat your "share --app" and "import --listen" commands on this host'
  return { install: () => enrolHost(host, token), verify: async () => (former.joined || host.settings.apply ? {} : { next }) }
}

/** Undoes the enrolment of a new host whose first run has failed. Returns the lines to print. */
export async function undoJoin(host: Host): Promise<string[]> {
  if (!host.settings.joined || host.read('agent/management-token') === '') return []
  return [(await leaveCluster(host)) ?? [], 'The join file is used up, so create another.'].flat()
}

/** Applies the join file to the settings in memory. Returns its token, unless the host has used that already. */
async function readJoinFile(
  host: Host,
  runner: Runner,
  { join: file, name, bind = host.settings.bind }: JoinFlags,
  context: CliContext,
): Promise<JoinToken | undefined> {
  if (file === undefined) return undefined
  const { joined } = host.settings
  const token = decodeJoinToken(await readTextValue(file === '-' ? file : file.replace(/^@?/, '@'), 'the join file', context), 'host')
  const [fileId, server] = [token.secret.split('.')[0]!, token.addresses[0]!]
  if (joined?.fileId === fileId) return undefined
  if (host.exists && (joined?.trustDomain !== token.trustDomain || host.settings.name !== token.host))
    throw new UserError(
      `This host is set up as ${host.settings.name}, and the file adds ${token.host} to ${token.datacenter}. Use it on a new host.`,
    )
  if (roles.some(role => runner.isRunning(role))) throw new UserError('To join again with new keys, first run: isthmus down')
  if (name !== undefined && name !== token.host) throw new UserError(`The join file names this host ${token.host}. Leave out --name.`)
  if (isLoopbackHost(bind) && !isLoopbackHost(splitHostPort(server)!.host))
    throw new UserError('Add the fixed address at which the other hosts reach this one: --bind ADDRESS')
  const accessors = { gateway: randomUUID(), sidecars: randomUUID() }
  host.settings = {
    ...host.settings,
    name: token.host!,
    joined: { cluster: token.datacenter, trustDomain: token.trustDomain, serverUrl: `https://${server}`, fileId, accessors },
  }
  return token
}

/** Exchanges the join file for this host's management token, and with that creates the join token of its agent. */
async function enrolHost(host: Host, token: JoinToken): Promise<void> {
  const [httpAddr, SecretID] = [host.settings.joined!.serverUrl, randomUUID()]
  host.makeDirectory('agent', 0o700)
  host.write('agent/ca.pem', token.roots.join('\n'), 0o644)
  try {
    const anonymous = new AgentClient({ httpAddr, caFile: host.caFile, token: '' }, { env: {} })
    await anonymous.call('POST', enrolPath, { body: { JoinSecret: token.secret, SecretID } })
  } catch (error) {
    const silence = loopbackAdvice(token) ?? `nothing answers at ${httpAddr}. Start that host, and let this one through its firewall.`
    const cause = isNothingAnswers(error) ? silence : (responseOf(error)?.body ?? messageOf(error))
    throw new UserError(`Cannot join ${token.datacenter}: ${cause}`, 1, { cause: error })
  }
  host.write('agent/management-token', `${SecretID}\n`, 0o600)
  const mistake = host.exists ? undefined : await partlyPublic(host.settings, host.client(httpAddr))
  if (mistake) throw new UserError(`Cannot join ${token.datacenter}: ${mistake}`)
  const body = { Node: token.host }
  const created = await host.client(httpAddr).json('POST', '/v1/operator/join-token', { body })
  host.write('agent/join-token', created.JoinToken, 0o600)
  // A host that joins again keeps its apps and ports, but no key and no cached rule.
  for (const name of ['agent/client', 'gateway', 'sidecars']) rmSync(host.path(name), { recursive: true, force: true })
}

/** Whether the host's running agent reaches a server. Throws if the server answers, but no longer accepts this host. */
export async function reachesServer(host: Host): Promise<boolean> {
  const { joined, name } = host.settings
  if (!joined) return true
  const statusAt = (url: string) =>
    host
      .client(url)
      .call('GET', '/v1/acl/token/self', { signal: AbortSignal.timeout(url === host.agentUrl ? 15_000 : 2000) })
      .then(each => each.status, statusOf)
  if ((await statusAt(host.agentUrl)) === 200) return true
  if ((await statusAt(joined.serverUrl)) !== 403) return false
  throw new UserError(`${name} was removed from ${joined.cluster}. To add it again, ${rejoinSteps(name)}.`)
}

/** Returns the services whose sidecars cannot serve without a server, because their cached certificates have expired or are missing. */
export async function uncertifiedServices(host: Host): Promise<string[]> {
  const { cachedProxies, ProxyCache } = await import('../../../proxy/control/cache.ts')
  const directory = host.path('sidecars')
  const expiryMs = (proxyId: string) => new ProxyCache(directory, proxyId, silentLogger()).loadLeaf()?.validBeforeMs ?? 0
  return cachedProxies(directory).flatMap(each => (expiryMs(each.proxyId) <= Date.now() ? each.serviceId : []))
}

/** Removes the node and the tokens of a joined host from its cluster. Returns a warning if that fails. */
export async function leaveCluster(host: Host): Promise<string | undefined> {
  const { joined, name } = host.settings
  if (!joined || host.read('agent/management-token') === '') return undefined
  try {
    // A host that was evicted earlier gets 403.
    await host.client(joined.serverUrl).call('POST', evictPath, { body: { Name: name } }, [403])
    return undefined
  } catch {
    return `${joined.cluster} could not be told at ${joined.serverUrl}, so the tokens of this host may still be valid. Run there: isthmus evict ${name}`
  }
}

/** A host that has been off for days has only its tokens. After the restore of an older backup, a host has only its node. */
export async function joinedHosts(client: AgentClient): Promise<string[]> {
  const tokens = await client.json('GET', '/v1/acl/tokens', { query: { extended: 'true' } })
  const nodes = await client.json('GET', '/v1/catalog/nodes')
  const joined = nodes.filter(({ Meta }) => ![undefined, firstAccessors.sidecars as string].includes(Meta?.[sidecarsTokenMeta]))
  return [...new Set([...tokens.flatMap(each => each.JoinedHost || []), ...joined.map(each => each.Node)])]
}
