/** Reports an agent whose DNS server finds no name, because its token is missing, refused or may read no service. */
import { adviceFields, advised, isthmus } from '../../../lib/text/advice.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { AclMode, AclSettings } from '../../../mesh/acl/settings.ts'
import type { AgentProblem } from '../../../wire/views/status.ts'

interface Agent {
  config: { isServer: boolean; ports: { dns?: number | undefined } }
  acl: { hasLoopbackDns: boolean; settings: AclSettings }
  resolver: {
    mode: AclMode
    learn?: ((secretId: string) => Promise<void>) | undefined
    resolve(secretId: string): { authorizer: Authorizer } | MeshError
  }
  dnsToken: () => string
  usesLoopbackDns: boolean
}

const createToken = isthmus`acl token create --templated-policy builtin/dns`

export async function dnsProblem(agent: Agent): Promise<AgentProblem | undefined> {
  const { config, acl, resolver } = agent
  if (config.ports.dns === undefined || resolver.mode !== 'enforce') return undefined
  await resolver.learn?.(agent.dnsToken())
  const Text = faultOf(agent)
  if (Text === undefined) return undefined
  // Only the user of a server has a management token, and a token that is set through the API may not outlive a restart.
  const remedy =
    config.isServer && acl.settings.enableTokenPersistence
      ? advised`run: ${createToken} | ${isthmus`acl set-agent-token dns -`}`
      : advised`set acl.tokens.dns to the SecretID of a new token, and restart the agent. To create the token, run with a management token: ${createToken}`
  return { Text, ...adviceFields(advised`If nothing uses its DNS, set ports.dns to -1. Otherwise ${remedy}`) }
}

function faultOf({ acl, resolver, dnsToken, usesLoopbackDns }: Agent): string | undefined {
  const secret = dnsToken()
  if (secret === '' && usesLoopbackDns && acl.hasLoopbackDns) return undefined
  const found = resolver.resolve(secret)
  // Any other error code means that no server can verify the token right now.
  if (found instanceof MeshError)
    return found.code === 'permission-denied' ? "The cluster refuses the token of this agent's DNS, so it answers SERVFAIL." : undefined
  if (found.authorizer.allowsAny('service', 'read')) return undefined
  const cause = secret === '' ? "This agent's DNS has no token" : "The token of this agent's DNS may read no service"
  return `${cause}, so it answers NXDOMAIN for every service.`
}
