/** Reports an agent whose DNS server finds no name, because its token is missing, refused or may read no service. */
import { adviceFields, advised, isthmus } from '../../../lib/text/advice.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { AclSettings } from '../../../mesh/acl/settings.ts'
import type { AgentProblem } from '../../../wire/views/status.ts'

const setToken = advised`${isthmus`acl token create --templated-policy builtin/dns`} | ${isthmus`acl set-agent-token dns -`}`

/** The permissions of the token that DNS uses, or the error of resolving it. */
type Found = { authorizer: Authorizer } | MeshError

/** Call it only while ACLs are enforced. `isAnonymous` means that the agent has neither a DNS token nor a default token. */
export function dnsProblem(
  found: Found,
  isAnonymous: boolean,
  { enableTokenPersistence }: Pick<AclSettings, 'enableTokenPersistence'>,
): AgentProblem | undefined {
  const Text = faultOf(found, isAnonymous)
  if (Text === undefined) return undefined
  const persistence = enableTokenPersistence ? '' : 'set acl.enable_token_persistence so that a token outlives a restart, and '
  const advice = advised`If nothing uses its DNS, set ports.dns to -1. Otherwise ${persistence}run: ${setToken}`
  return { Text, ...adviceFields(advice) }
}

function faultOf(found: Found, isAnonymous: boolean): string | undefined {
  // Any other error code means that no server can verify the token right now.
  if (found instanceof MeshError)
    return found.code === 'permission-denied' ? "The cluster refuses the token of this agent's DNS, so it answers SERVFAIL." : undefined
  if (found.authorizer.allowsAny('service', 'read')) return undefined
  const cause = isAnonymous ? "This agent's DNS has no token" : "The token of this agent's DNS may read no service"
  return `${cause}, so it answers NXDOMAIN for every service.`
}
