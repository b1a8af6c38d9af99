/** Follows a proxy's access rules while its token is refused, so that it misses no denial (wire/proxies/access-rules.ts). */
import { sign } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import type { InternalClient } from '../../api-client/internal-client.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { mayImport } from '../../mesh/authorization/imports.ts'
import { resourceKey, type Resources } from '../../mesh/plan/plan.ts'
import type { Resource, Self } from '../../mesh/snapshot/snapshot.ts'
import { accessRulesLimits, accessRulesPath, AccessRulesResponse, signedText, type ServiceRules } from '../../wire/proxies/access-rules.ts'
import { decodeResource } from '../../wire/snapshots/snapshot-reader.ts'
import type { ProxyIdentity } from '../identity/tls.ts'
import { selfIn } from './cluster-guard.ts'
import { withGatewayRules } from './gateway-rules.ts'

const pauseMs = 250

interface AccessRulesOptions {
  agent: InternalClient
  logger: Logger
  identities: () => ProxyIdentity[]
  nowMs: () => number
  /** Returns false if the rules are refused. */
  onRules: (resources: Resources, revision: number) => boolean
}

export class AccessRules {
  readonly #options: AccessRulesOptions
  #running: AbortController | undefined

  constructor(options: AccessRulesOptions) {
    this.#options = options
  }

  /** Applies the rules to `held` until `stop` is called or a request fails. Call this after each refusal of the token. */
  start(held: Resources): void {
    if (this.#running || this.#options.identities().length === 0) return
    const running = (this.#running = new AbortController())
    this.#follow(held, running.signal)
      .catch((error: unknown) => this.#options.logger.debug({ error: messageOf(error) }, 'failed to get the access rules without a token'))
      .finally(() => this.#running === running && this.stop())
  }

  stop(): void {
    this.#running?.abort()
    this.#running = undefined
  }

  async #follow(held: Resources, signal: AbortSignal): Promise<void> {
    const { agent, identities, nowMs, onRules } = this.#options
    for (let digest = ''; ; await delay(pauseMs, undefined, { signal, ref: false })) {
      const atMs = Math.round(nowMs())
      const proofs = identities()
        .filter(each => each.validBeforeMs > atMs)
        .slice(0, accessRulesLimits.proofs)
        .map(({ certPem, keyPem }) => ({ certPem, signature: sign('sha256', signedText(atMs), keyPem).toString('base64') }))
      const response = AccessRulesResponse.parse(await agent.put(accessRulesPath, { atMs, proofs, digest }, signal))
      if (signal.aborted || (response.rules && !onRules(withRules(held, response), response.revision))) return
      digest = response.digest
    }
  }
}

function withRules(held: Resources, { rules, digest }: AccessRulesResponse): Resources {
  const sent = rules!.resources.flatMap(each => decodeResource(each) ?? [])
  if (rules!.gateway) return withGatewayRules(held, rules!.gateway, sent, digest)
  const jwtProviders = sent.flatMap(each => (each.kind === 'jwt-provider' ? each.name : []))
  const restrict = (self: Self) =>
    restricted(
      self,
      rules!.services.find(each => each.service === self.service),
    )
  const own = restrict(selfIn(held)!)
  const resources = new Map(held)
  for (const [key, each] of held) {
    // No snapshot has this version, so the next one replaces the resource.
    const edit = (change: object) => resources.set(key, { ...each, version: digest, value: { ...each.value, ...change } } as Resource)
    if (each.kind === 'self') edit(own)
    else if (each.kind === 'linked') edit({ self: restrict(each.value!.self), jwtProviders })
    else if (each.kind === 'upstream' && !mayImport(own.imports ?? [], own.service, each.value!.service, each.value!.peer))
      edit({ refusedCaller: own.service, spiffeIds: [], endpoints: '' })
  }
  for (const each of sent) resources.set(resourceKey(each), each)
  return resources
}

/** Admits no further peer or partition, because a new share may rely on settings that this proxy does not get. */
function restricted(self: Self, rules: ServiceRules | undefined): Self {
  if (!rules) return self
  const { consumerExports, peerLimits, imports } = rules
  return {
    ...self,
    consumerExports,
    peerLimits,
    imports,
    defaultAction: self.pod?.mode === 'observe' ? self.defaultAction : rules.defaultAction,
    inboundPeers: self.inboundPeers.filter(each => rules.inboundPeers.includes(each)),
    inboundPartitions: self.inboundPartitions?.filter(each => rules.inboundPartitions?.includes(each)),
  }
}
