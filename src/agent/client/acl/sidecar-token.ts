/**
 * If the ACL token that registered a service was deleted, replaces it by the token of the service's sidecar. Otherwise an operator who puts
 * a new token into the sidecar's file would see every warning disappear, but the service would still be missing after its node has left and
 * rejoined.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import type { LocalAgent } from '../../nodes/local/local-agent.ts'
import type { RegistrationTokens } from '../../nodes/local/registration-tokens.ts'

export interface SidecarTokenParts {
  localAgent: Pick<LocalAgent, 'services'>
  tokens: Pick<RegistrationTokens, 'of' | 'keep'>
  resolver: Resolver
}

/**
 * Call this only after a server has accepted `token` for the proxy, which proves that the token has `service:write` for the service.
 * Returns true if the registration token was replaced.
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
