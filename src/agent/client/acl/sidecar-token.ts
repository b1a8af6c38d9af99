/**
 * Lets a service whose registration token was deleted adopt the token of its sidecar. Otherwise a new token in the sidecar's file would
 * silence every warning, and the service would still be missing after its node has left and rejoined.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { Resolver } from '../../acl/resolver.ts'
import type { LocalAgent } from '../../local/local-agent.ts'
import type { RegistrationTokens } from '../../local/registration-tokens.ts'

export interface SidecarTokenParts {
  localAgent: Pick<LocalAgent, 'services'>
  tokens: Pick<RegistrationTokens, 'of' | 'keep'>
  resolver: Resolver
}

/**
 * Call this only after a server has accepted `token` for the proxy, which proves that it may write the service. Returns true if it replaced
 * the registration token.
 */
export async function adoptSidecarToken(
  proxyId: string,
  token: string,
  { localAgent, tokens, resolver }: SidecarTokenParts,
): Promise<boolean> {
  const services = localAgent.services()
  const proxy = services.get(proxyId)?.proxy
  const app = services.get(proxy?.destinationServiceId ?? '')
  if (resolver.mode !== 'enforce' || token === '' || app === undefined || app.service !== proxy?.destinationServiceName) return false
  const former = tokens.of(app.id)
  if (former === '' || former === token) return false
  await resolver.learn?.(former)
  const resolved = resolver.resolve(former)
  if (!(resolved instanceof MeshError) || resolved.code !== 'permission-denied' || tokens.of(app.id) !== former) return false
  await tokens.keep([app, services.get(proxyId)!].filter(({ id }) => tokens.of(id) === former).map(each => [each, token]))
  return true
}
