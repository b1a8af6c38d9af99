/** Exchanges the join token of a workload for an ACL token with its service identities, and that of a host for a management token. */
import * as z from 'zod'
import { advised, isthmus } from '../../../../../lib/text/advice.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { AclToken } from '../../../../../mesh/acl/records.ts'
import { enrolPath } from '../../../../../wire/cluster/join-token.ts'
import { refineActor } from '../../../../lib/actor.ts'
import { type FoundToken, unknownToken } from '../../../../mesh/members/join-tokens.ts'
import { enrolledDescription, hostTokenDescription } from '../../../../../mesh/acl/enrolled-tokens.ts'
import { needsNothing } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, route } from '../../route.ts'
import { aclOf } from '../acl/acl-access.ts'
import { badRequest } from '../../errors.ts'
import { managementPolicyId } from '../../../../../mesh/acl/builtin-policies.ts'
import { isHostOfUp } from '../../../../../mesh/catalog/single-host.ts'
import { EnrolRequest } from '../../../../../wire/api/acl.ts'

/** Decodes the body. An invalid body gets the error of an unknown token, because any other error would reveal that the partition exists. */
function requestOf(body: Buffer): z.infer<typeof EnrolRequest> {
  try {
    return decodeBody(body, EnrolRequest, { prefix: '' })
  } catch {
    throw unknownToken()
  }
}

async function enrol(call: Call) {
  const { agent, body, unfiltered } = call
  const { joinSecret, secretId } = requestOf(body)
  const { tokens } = aclOf(call)
  const enrolled = () => [tokens.bySecret(secretId)].find(each => each && each.joinTokenId === joinSecret.split('.')[0]!)
  // Retry after a write conflict, which means that another workload has used the join token. The loop therefore ends at the latest when the
  // join token has no uses left.
  for (;;) {
    const found = enrolled() ? undefined : await agent.nodes.joinTokens.find(joinSecret, undefined)
    await unfiltered.current()
    const known = enrolled()
    if (known) return json({ AccessorID: known.accessorId })
    if (found === undefined) continue
    refineActor({ name: `join token ${found.id}` })
    const use = found.use()
    if (found.host) demandNewHost(call, found.host)
    await tokens.create(AclToken.parse({ secretId, ...grantsOf(found) }), undefined, use).catch((error: unknown) => {
      if (!(error instanceof MeshError && error.code === 'conflict')) throw error
    })
  }
}

function grantsOf({ id, host, services }: FoundToken): Partial<AclToken> {
  const description = enrolledDescription(id)
  if (!host) return { description, joinTokenId: id, serviceIdentities: services.map(serviceName => ({ serviceName })) }
  return {
    description: `${description}, ${hostTokenDescription('operator', host)}`,
    joinTokenId: id,
    joinedHost: host,
    policies: [{ id: managementPolicyId, name: '' }],
  }
}

/** Throws if the name is in use. A lost host must be evicted before another takes its name, or its tokens would stay valid. */
export function demandNewHost(call: Call, name: string): void {
  const hasTokens = aclOf(call)
    .tokens.list({})
    .value.some(each => each.joinedHost === name)
  const node = call.unfiltered.node(name).value
  if (hasTokens || (isHostOfUp(node?.meta) && name !== call.agent.config.nodeName))
    throw badRequest(
      advised`the host ${name} has joined already. Choose another name, or first remove that host: ${isthmus`evict ${name}`}`,
    )
  if (node) throw badRequest(`this cluster has a node named ${name}. Choose another name for --host.`)
}

export const enrolRoute = route('POST', enrolPath, {
  scope: 'login',
  needs: needsNothing('the join token in the body is the credential'),
  unknownCredential: unknownToken,
  body: EnrolRequest,
  what: 'exchanges the join token of a workload for an ACL token',
  handler: enrol,
})
