/**
 * Reports the access that remains after a token, a join token or a node is removed: only `evict` revokes certificates, and the tokens and
 * nodes that a join token has admitted outlive it.
 */
import { adviceFields, advise, advised, commandsIn, isthmus, plainText } from '../../../lib/text/advice.ts'
import { compileRules } from '../../../mesh/acl/compile-rules.ts'
import type { AclToken, Grants } from '../../../mesh/acl/records.ts'
import { parseRules } from '../../../mesh/acl/rules.ts'
import { templateRules } from '../../../mesh/acl/templates.ts'
import { managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import { accessorOfNode } from '../../nodes/agentless/lost-proxies.ts'
import { isProxyNode, livenessId } from '../../state/catalog/liveness-check.ts'
import type { JoinToken } from '../../mesh/members/join-tokens.ts'
import type { Unconfirmed } from '../../mesh/traffic/confirm-change.ts'
import type { AccessRequest } from './request.ts'
import { accessOf, type AccessRules, type OpenAccess } from '../../../mesh/access/open-access.ts'

export const timeText = (ms: number) => new Date(ms).toISOString().replace(/\.\d+/, '')

export function identitiesOf({ serviceIdentities = [], templatedPolicies = [] }: Grants): string[] {
  const templated = templatedPolicies.flatMap(each => (each.templateName === 'builtin/service' && each.templateVariables?.name) || [])
  return [...serviceIdentities.map(each => each.serviceName), ...templated]
}

/** Lists the nodes of agentless proxies, lost ones included, each with the accessor ID of its token. */
export async function agentlessNodes({ unfiltered, agent }: AccessRequest): Promise<{ node: string; accessorId: string }[]> {
  const present = unfiltered.nodes().value.map(({ node }) => ({ node, accessorId: accessorOfNode(unfiltered.checkOf(node, livenessId)) }))
  return [...present.filter(each => each.accessorId !== ''), ...(await agent.lostProxies.list())]
}

/** Reports the access that certificates of `services` keep until they expire. `holder` is the subject of the report's sentence. */
export async function certificateAccess(
  { agent }: AccessRequest,
  holder: string,
  services: readonly string[],
  rules: AccessRules,
): Promise<OpenAccess[]> {
  const until = timeText(await agent.ca.leavesUntilMs())
  return [...new Set(services)].flatMap(name => {
    const calls = accessOf({ name }, '*', rules)
    const Text = `${holder} may have a certificate of ${name}. It stays valid until ${until} at the latest.`
    const denial =
      calls.length > 0 ? `Until then a denial of ${name} stops it, for all its instances (below).` : `No intention here allows ${name}.`
    const advice =
      name === 'mesh-gateway'
        ? advised`Sidecars trust it to name the callers of peers; to end that, run ${isthmus`unshare`} for each service.`
        : `${denial} Tell the peers that share services with ${name}.`
    return [{ Text, ...adviceFields(advice) }, ...(name === 'mesh-gateway' ? [] : calls)]
  })
}

/** Reports the access that remains after tokens are changed or deleted. `after` is undefined for a deleted token. */
export async function tokenAccess(
  call: AccessRequest,
  tokens: readonly { before: AclToken; after: AclToken | undefined }[],
  rules: AccessRules,
): Promise<OpenAccess[]> {
  const { agent } = call
  const open: OpenAccess[] = []
  if (agent.acl.mode !== 'enforce')
    open.push({ Text: 'ACLs are not enforced, so requests need no token.', ...advise('To end it', ['isthmus', 'acl', 'mode', 'enforce']) })
  const deleted = new Set(tokens.flatMap(({ before, after }) => (after ? [] : before.accessorId)))
  for (const { node, accessorId } of deleted.size > 0 ? await agentlessNodes(call) : [])
    if (deleted.has(accessorId))
      open.push({
        Text: `the proxy on ${node} uses the token ${accessorId}. It keeps serving, but gets no endpoints or certificates.`,
        ...advise('Give it another token, or', ['isthmus', 'evict', node]),
      })
  const withAgents = tokens
    .flatMap(({ before, after }) => (after ? [] : identitiesOf(before)))
    .filter(name => call.unfiltered.connectInstances(name).value.some(each => !isProxyNode(each.node)))
  for (const name of withAgents)
    open.push({
      Text: `a sidecar of ${name} that uses this token keeps serving, but gets no endpoints or certificates.`,
      Advice: 'Give it another token, or stop it; isthmus check names it.',
    })
  for (const { accessorId } of call.unfiltered.holders.values())
    if (deleted.delete(accessorId))
      open.push({
        Text: `the certificates of the token ${accessorId} stay valid.`,
        ...advise('To revoke them', ['isthmus', 'evict', accessorId]),
      })
  const lost = tokens.flatMap(({ before, after }) => identitiesOf(before).filter(name => !after || !identitiesOf(after).includes(name)))
  open.push(...(await certificateAccess(call, 'a holder of the token', lost, rules)))
  if (tokens.some(({ before, after }) => !after && mayGetOtherCertificates(call, before))) {
    const Text = `certificates that were issued to the token stay valid until ${timeText(await agent.ca.leavesUntilMs())} at the latest.`
    open.push({
      Text,
      ...advise('To stop the calls of a service before then', [
        'isthmus',
        'intention',
        'create',
        '--deny',
        '--replace',
        'SERVICE',
        'DESTINATION',
      ]),
    })
  }
  return open
}

/** Whether the token's policies or roles let it request certificates beyond its own service identities. */
function mayGetOtherCertificates(call: AccessRequest, token: AclToken): boolean {
  const { policies } = call.agent.acl
  const roles = (token.roles ?? []).flatMap(({ id }) => policies.role(id).value ?? [])
  const texts = [token, ...roles].flatMap(each => [
    ...(each.policies ?? []).map(({ id }) => policies.policy(id).value?.rules ?? ''),
    ...(each.templatedPolicies ?? []).filter(({ templateName }) => templateName !== 'builtin/service').map(templateRules),
  ])
  const mayWrite = (text: string) => {
    const parsed = parseRules(text)
    return parsed.ok && compileRules(text, [parsed.rules], 'deny').allowsAny('service', 'write')
  }
  return roles.some(each => identitiesOf(each).length > 0) || texts.some(mayWrite)
}

/** Lists the disconnected client agents, which keep using the token permissions that they have cached. */
export function unreachedAgents({ agent, caller }: AccessRequest): Unconfirmed[] {
  const failed = agent.roster.list().filter(each => each.state === 'failed' && !each.isServer)
  return failed.map(({ name }) => ({
    Text: `the agent on ${caller.may('node', 'read', name) ? name : 'a node'} is not connected, and may accept tokens by their former permissions for its own host.`,
    Advice: 'Reconnect it, or stop it.',
    lacking: 'maybe',
  }))
}

/** The tokens and the nodes that a join token has admitted, as far as they still exist. */
export function admittedBy(
  call: AccessRequest,
  id: string,
): { tokens: AclToken[]; nodes: { id: string; name: string; address: string; joinedAt: number }[] } {
  const all = call.agent.acl.mode === 'off' ? [] : call.agent.acl.tokens.list({}).value
  return {
    tokens: all.filter(each => each.joinTokenId === id),
    nodes: [...call.agent.roster.list(), ...call.agent.roster.absent()].filter(each => each.joinToken === id),
  }
}

export async function joinTokenAccess(call: AccessRequest, { id, used, services }: JoinToken): Promise<OpenAccess[]> {
  if (used === 0) return []
  const { tokens, nodes } = admittedBy(call, id)
  const running = await agentlessNodes(call)
  const history =
    tokens.length > 0 ? await call.agent.audit.read(managementAuthorizer, { kind: 'token', name: '', afterIndex: 0, limit: Infinity }) : []
  const ofTokens = tokens.map(token => {
    const { accessorId, createTime } = token
    const from = history.find(each => each.Name === accessorId && each.Action === 'create')?.Actor.From
    const on = running.filter(each => each.accessorId === accessorId).map(each => each.node)
    const facts = `${from ? ` from ${from}` : ''} at ${createTime}${on.length > 0 ? `, and runs on ${on.join(', ')}` : ''}`
    return {
      Text: `a workload enrolled as ${identitiesOf(token).join(', ')}${facts}. Its token ${accessorId} stays valid.`,
      ...advise('To end it', ['isthmus', 'evict', accessorId]),
    }
  })
  const ofNodes = nodes.map(({ name, address, joinedAt }) => ({
    Text: `the node ${name}${address && ` (${address})`} joined with it at ${timeText(joinedAt)}, and stays a member.`,
    ...advise('To end it', ['isthmus', 'evict', name]),
  }))
  const known = tokens.length + nodes.length
  const others =
    used > known
      ? advised` ${String(used - known)} of these are gone, or not recorded: see ${isthmus`audit ${services ? 'token' : 'node'}`}.`
      : ''
  const Text = `the join token was used ${used === 1 ? 'once' : `${used} times`}.${plainText(others)}`
  return [
    {
      Text,
      Commands: commandsIn(others),
      ...(known > 0 ? advise('To remove all that it admitted', ['isthmus', 'evict', id]) : { Advice: '' }),
    },
    ...ofTokens,
    ...ofNodes,
  ]
}
