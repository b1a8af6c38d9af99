/** POST /v1/isthmus/evict: removes a stray workload or host with the tokens that would let it return, and revokes its certificates. */
import { MeshError } from '../../../../../lib/errors.ts'
import { adviceFields, advise, advised, isthmus } from '../../../../../lib/text/advice.ts'
import { shellWord } from '../../../../../lib/text/shell-word.ts'
import type { AclToken } from '../../../../../mesh/acl/records.ts'
import { defaultPartition } from '../../../../../mesh/names/partition-name.ts'
import { isSameName, nameKey } from '../../../../../mesh/names/service-name.ts'
import { evictPath, EvictRequest, type Removal } from '../../../../../wire/sharing/access-report.ts'
import { isProxyNode, livenessCheck, proxyLivenessName } from '../../../../state/catalog/liveness-check.ts'
import { currentActor } from '../../../../lib/actor.ts'
import type { Member } from '../../../../mesh/members/members.ts'
import { proxyStreams } from '../../../../mesh/traffic/confirm-change.ts'
import { confirmRestriction } from '../../../../mesh/traffic/open-restrictions.ts'
import { admittedBy, agentlessNodes, identitiesOf, unreachedAgents } from '../../../../operations/access/credentials.ts'
import { servicesOn } from '../../../../operations/access/nodes.ts'
import { reportOf } from '../../../../operations/access/report.ts'
import { revokedAccess } from '../../../../operations/access/revoked-access.ts'
import { badRequest } from '../../errors.ts'
import { permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, route } from '../../route.ts'
import { aclOf } from '../acl/acl-access.ts'
import { viewerOf, partsOf } from '../../../../operations/access/sharing-source.ts'
import type { OpenAccess } from '../../../../../mesh/access/open-access.ts'
import { nodeMark, tokenMark } from '../../../../identity/ca/revocation.ts'
import { isHostOfUp } from '../../../../../mesh/catalog/single-host.ts'

/** A token in use on a node. */
interface Use {
  node: string
  accessorId: string
  service?: string
}

interface Eviction {
  joinToken?: string | undefined
  tokens: AclToken[]
  /** The accessor of a token that was deleted earlier. Its certificates are still valid. */
  deletedToken?: string
  nodes: string[]
}

const envoyConnections = {
  Text: 'an Envoy keeps the connections that it has to an evicted workload.',
  Advice: 'To end them, restart that Envoy.',
}

async function evict(call: Call) {
  const { name, dryRun } = decodeBody(call.body, EvictRequest, { prefix: 'Request decode failed' })
  const { agent, unfiltered: tables } = call
  if (!agent.resolver.deniesByDefault)
    throw badRequest(
      advised`an evicted workload could register again at once, because ACLs do not deny by default; see ${isthmus`acl mode`}`,
    )
  const { streams } = await proxyStreams(partsOf(call), { revision: 0, services: ['*'], meshGateways: true })
  const agentless = await agentlessNodes(call)
  const stored = [...agent.roster.list(), ...agent.roster.absent()].flatMap(({ name: node, accessorIds = [], joinAccessorId }) =>
    accessorIds.concat(joinAccessorId ?? []).map(accessorId => ({ node, accessorId })),
  )
  const uses: Use[] = [...agentless, ...streams, ...stored]
  // A token that a proxy had earlier may have moved to another host, so it is reported but not deleted.
  const holders = [...tables.holders.values()]
  const { joinToken, tokens, deletedToken, nodes } = await evictionOf(call, name, agentless, uses)
  // A joined host evicts itself when it is purged.
  const own = tokens.find(each => each.accessorId === call.caller.accessorId)
  if (own && own.joinedHost !== name) throw badRequest('this would delete the token of the request; use another one')
  const Removed = [
    ...(joinToken ? [`join token ${joinToken}`] : []),
    ...tokens.map(each => `token ${each.accessorId}${identitiesOf(each).length > 0 ? ` (service ${identitiesOf(each).join(', ')})` : ''}`),
    ...(deletedToken ? [`certificates of the deleted token ${deletedToken}`] : []),
    ...nodes.map(node => `node ${node}`),
  ]
  if (dryRun) return json({ Removed } satisfies Removal)

  const registered = (await Promise.all(nodes.map(node => servicesOn(call, node)))).flat()
  const members = [...agent.roster.list(), ...agent.roster.absent()].filter(each => nodes.includes(each.name))
  const ofJoinedHosts = keysOfJoinedHosts(call, tokens, nodes)
  const by = viewerOf(call)
  const isEvicted = (node: string) => nodes.some(each => isSameName(each, node))
  // The confirmation does not wait for the evicted proxies, because their tokens are refused, as intended.
  const concerned = { services: ['*'], meshGateways: nodes.length > 0 }
  const confirm = () => confirmRestriction(partsOf(call), concerned, by, call.signal, { name: `evict ${name}`, isIgnored: isEvicted })
  // Revoke the credentials first, or the workload would register again.
  if (joinToken) await agent.nodes.joinTokens.revoke(joinToken)
  for (const { accessorId } of tokens) await aclOf(call).tokens.delete(accessorId)
  const accessors = [...tokens.map(each => each.accessorId), ...(deletedToken ? [deletedToken] : [])]
  await agent.ca.revoke(call.partition, [...accessors.map(tokenMark), ...nodes.map(node => nodeMark(call.partition, node))])
  // Mark the nodes as lost before removing them: callers would otherwise only drain their connections to the removed instances.
  const lost = { ...livenessCheck(false), name: proxyLivenessName, output: 'The node is being evicted' }
  const present = nodes.filter(node => tables.node(node).value)
  if (present.length > 0) await agent.catalog.change({ register: present.map(node => ({ node, skipNodeUpdate: true, check: lost })) })
  const marked = await confirm()
  for (const { id } of members) await agent.roster.forceLeave(id, true)
  for (const node of nodes) {
    await agent.catalog.deregister({ node })
    await agent.lostProxies.forget(node)
  }
  await agent.holders.forget(each => isEvicted(each.node))
  if (!own) await recordOpenEvictions(call, ofJoinedHosts)
  // Discard the collected changes, so that the report below replaces the generic access report.
  currentActor()?.changes?.splice(0)

  const isDeleted = (accessorId: string) => tokens.some(each => each.accessorId === accessorId)
  const kept = [...uses, ...holders].filter(each => isEvicted(each.node) && !isDeleted(each.accessorId))
  const evicted = holders.filter(each => isEvicted(each.node) || accessors.includes(each.accessorId))
  const ways = [...ofJoinedHosts, ...(await waysBack(call, kept, [...tokens, ...evicted], members))]
  const stranded = streams.filter(each => isDeleted(each.accessorId) && tables.serviceOf(each.node, each.proxyId))
  const held = evicted.map(each => each.service)
  const open = [
    ...ways,
    ...members.map(unknownTokens),
    ...idleEnrolments(call, tokens, uses),
    ...stranded.map(({ node, service, proxyId }) => ({
      Text: `${service} stays registered with the agent on ${node}, and its proxy keeps serving without updates.`,
      Advice: `Give it another token, or run there: isthmus services deregister --id ${shellWord(tables.serviceOf(node, proxyId)?.proxy.destinationServiceId || proxyId)}`,
    })),
  ]
  const removed = await confirm()
  const remaining = marked.streams.filter(each => !isEvicted(each.node))
  const revoked = await revokedAccess(call, `evict ${name}`, [...registered, ...held, ...tokens.flatMap(identitiesOf)], remaining)
  const report = reportOf(
    removed.confirmed,
    [...marked.unconfirmed, ...removed.unconfirmed, ...revoked.unconfirmed, ...unreachedAgents(call)],
    [...open, ...revoked.open, ...(removed.envoys.length > 0 ? [envoyConnections] : [])],
  )
  // The workload may still get requests: a peer sends new ones over the connections that an Envoy gateway keeps open.
  const isReached = stranded.length > 0 || (registered.length > 0 && removed.envoys.some(each => each.kind === 'mesh-gateway'))
  const IsEnforced = report.IsEnforced && !isReached && ways.length === 0
  return json({ Removed, Access: { ...report, IsEnforced } } satisfies Removal)
}

async function evictionOf(call: Call, name: string, agentless: readonly Use[], uses: readonly Use[]): Promise<Eviction> {
  const { agent, unfiltered: tables } = call
  const { tokens } = aclOf(call)
  const nodesOf = (accessors: readonly string[]) => agentless.filter(each => accessors.includes(each.accessorId)).map(each => each.node)
  const member = [...agent.roster.list(), ...agent.roster.absent()].find(
    each => isSameName(each.name, name) || each.id === name.toLowerCase(),
  )
  if (member?.isServer || isSameName(name, agent.config.nodeName)) throw badRequest(`${name} is a server; to remove one, see isthmus leave`)
  const inCatalog = tables.node(name).value
  const node =
    member?.name ??
    tokens
      .list({})
      .value.map(each => each.joinedHost)
      .find(each => each === name) ??
    (inCatalog && isProxyNode(inCatalog)
      ? inCatalog.node
      : [...agentless, ...tables.holders.values()].find(each => isSameName(each.node, name))?.node)
  if (node !== undefined) return { tokens: tokensOfNodes(call, [node], uses), nodes: [node] }
  const token = name.length === 36 ? tokens.read(name).value : undefined
  if (token) return { tokens: [token], nodes: nodesOf([token.accessorId]) }
  if (name !== '' && [...agentless, ...tables.holders.values()].some(each => each.accessorId === name))
    return { tokens: [], deletedToken: name, nodes: nodesOf([name]) }
  const joinToken = (await agent.nodes.joinTokens.list()).find(each => each.id === name)?.id
  const admitted = admittedBy(call, name)
  const hosts = [...admitted.nodes.map(each => each.name), ...admitted.tokens.flatMap(each => each.joinedHost ?? [])]
  if (joinToken || admitted.tokens.length + hosts.length > 0)
    return {
      joinToken,
      tokens: [...admitted.tokens.filter(each => !each.joinedHost), ...tokensOfNodes(call, hosts, uses)],
      nodes: [...hosts, ...nodesOf(admitted.tokens.map(each => each.accessorId))],
    }
  throw new MeshError(
    'not-found',
    `${name} is no node with an agent or a proxy, no accessor of a token, and no join token; see isthmus catalog nodes`,
  )
}

/**
 * Lists the tokens to delete with these nodes. Besides those of a joined host, only tokens with nothing but identities qualify, because one
 * with policies may be an operator's. Throws if another node uses one of them.
 */
function tokensOfNodes(call: Call, nodes: readonly string[], uses: readonly Use[]): AclToken[] {
  const names = new Set(nodes.map(nameKey))
  const used = new Set(uses.filter(each => names.has(nameKey(each.node))).map(each => each.accessorId))
  const isOfNodes = ({ accessorId, nodeIdentities = [] }: AclToken) =>
    used.has(accessorId) || nodeIdentities.some(each => names.has(nameKey(each.nodeName)))
  const hasOnlyIdentities = (token: AclToken) =>
    !token.policies?.length &&
    !token.roles?.length &&
    (token.templatedPolicies ?? []).every(each => each.templateName === 'builtin/service') &&
    identitiesOf(token).length + (token.nodeIdentities?.length ?? 0) > 0
  const found = aclOf(call)
    .tokens.list({})
    .value.filter(each => names.has(each.joinedHost ?? '') || (isOfNodes(each) && hasOnlyIdentities(each)))
  for (const { accessorId, nodeIdentities = [] } of found) {
    const others = [
      ...uses.filter(each => each.accessorId === accessorId).map(each => each.node),
      ...nodeIdentities.map(each => each.nodeName),
    ].filter(each => !names.has(nameKey(each)))
    if (others.length > 0)
      throw new MeshError(
        'conflict',
        advised`the token ${accessorId} is also used on ${[...new Set(others)].slice(0, 10).join(', ')}. Give these a token of their own first, or evict all that use it: ${isthmus`evict ${accessorId}`}`,
      )
  }
  return found
}

/**
 * Reports the unused ACL tokens that were issued by enrolment for the same services as the deleted tokens. A workload that has enrolled
 * more than once keeps its earlier tokens, and nothing ties them to its node.
 */
function idleEnrolments(call: Call, deleted: readonly AclToken[], uses: readonly Use[]): OpenAccess[] {
  const services = new Set(deleted.flatMap(identitiesOf))
  const used = new Set(uses.map(each => each.accessorId))
  return aclOf(call)
    .tokens.list({})
    .value.filter(each => each.joinTokenId !== undefined && !used.has(each.accessorId))
    .flatMap(token => {
      const same = identitiesOf(token).filter(each => services.has(each))
      const Text = `the token ${token.accessorId} was enrolled for ${same.join(', ')} too, and no node uses it now. The workload may have kept it.`
      return same.length > 0 ? [{ Text, ...advise('To end it', ['isthmus', 'evict', token.accessorId]) }] : []
    })
}

/** A joined host had a management token, with which it could read every other token and a backup. Only new keys end its access. */
function keysOfJoinedHosts(
  { unfiltered }: Call,
  deleted: readonly AclToken[],
  nodes: readonly string[],
): (OpenAccess & { host: string })[] {
  const hosts = [...deleted.flatMap(each => each.joinedHost ?? []), ...nodes.filter(node => isHostOfUp(unfiltered.node(node).value?.meta))]
  return [...new Set(hosts)].map(host => ({
    host,
    Text: `${host} can call partners if it has copied the keys or tokens of this cluster.`,
    Advice: 'To end it, run on the first host: isthmus replace-keys',
  }))
}

/** Keeps these evictions a problem until partners refuse the keys that the hosts may have copied. */
async function recordOpenEvictions({ agent }: Call, hosts: readonly (OpenAccess & { host: string })[]): Promise<void> {
  const eviction = { untilMs: await agent.ca.leavesUntilMs(), rootId: agent.ca.roots().value.roots.find(root => root.active)!.id }
  const concerned = { services: [], meshGateways: false }
  await agent.openRestrictions.add(
    hosts.map(({ host, Text, Advice }) => ({ node: host, changes: [`evict ${host}`], concerned, eviction, text: Text, advice: Advice })),
  )
}

/** Reports the credentials with which an evicted workload or host can get a new token or certificate. Each of them fails the eviction. */
async function waysBack(
  call: Call,
  kept: readonly Use[],
  origins: readonly Pick<AclToken, 'joinTokenId' | 'authMethod'>[],
  members: readonly Member[],
): Promise<OpenAccess[]> {
  const { tokens, logins } = aclOf(call)
  const { joinTokens, admits } = call.agent.nodes
  // A token of the default partition may also work in this one.
  const tokenStores = [tokens, call.agent.partitions.get(defaultPartition)!.acl.tokens]
  const valid = kept.filter(({ accessorId }) => tokenStores.some(each => each.read(accessorId).value))
  const joinedWith = new Set([...origins.map(each => each.joinTokenId), ...members.map(each => each.joinToken)])
  const usable = (await joinTokens.list()).filter(each => each.used < each.uses && !each.hasExpired && each.expiresAt > Date.now())
  const methods = new Set(origins.flatMap(({ authMethod }) => (authMethod && logins.method(authMethod).value?.name) || []))
  return [
    ...valid.map(({ node, accessorId }) => ({
      Text: `${node} has the token ${accessorId}, and can register again with it. It was not deleted, because it has policies or roles, or no registered service uses it.`,
      ...advise('To end it', ['isthmus', 'evict', accessorId]),
    })),
    ...usable
      .filter(each => joinedWith.has(each.id))
      .map(({ id, services }) => ({
        Text: `the ${services ? 'workload' : 'host'} can join again with the join token ${id}.`,
        ...advise('To end it', ['isthmus', 'join-token', 'revoke', id]),
      })),
    ...Array.from(methods, name => ({
      Text: `the workload can log in again at the auth method ${name}, while its JWT is valid.`,
      Advice: 'To end it, exclude the workload from the binding rules of that method.',
    })),
    ...members
      .filter(each => admits.encryptKey && !each.joinToken && !each.joinAccessorId)
      .map(({ name }) => ({
        Text: `${name} can join again with the key of "encrypt".`,
        Advice: 'To end it, change that key on each server, and restart the server.',
      })),
    ...(admits.anyone ? members : []).map(({ name }) => ({
      Text: `${name} can join again without any credential.`,
      Advice: 'To end it, remove allow_unauthenticated_clients from each server, and restart the server.',
    })),
  ]
}

function unknownTokens({ name }: Member): OpenAccess {
  return {
    Text: `${name} may store tokens that the servers have no record of.`,
    ...adviceFields(advised`Find those of its agent and its services with ${isthmus`acl token list`}, and evict each accessor.`),
  }
}

export const evictRoute = route('POST', evictPath, {
  scope: 'partition',
  needs: permissions(() => [
    { resource: 'acl', access: 'write', always: true },
    { resource: 'operator', access: 'write' },
  ]),
  body: EvictRequest,
  what: 'removes a workload or host with its tokens, and revokes its certificates',
  handler: evict,
})
