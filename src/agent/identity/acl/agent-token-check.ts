/** Warns when the cluster does not know a token that the agent uses for itself: after a restore, or when the token was deleted. */
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { AgentTokens } from './agent-tokens.ts'
import type { Resolver } from './resolver.ts'

/** The tokens, by their names in the configuration and in the API, with what fails without them. */
const used = [
  { name: 'default', key: 'default', effect: 'requests without a token are refused and DNS answers SERVFAIL' },
  { name: 'dns', key: 'dns', effect: 'DNS answers SERVFAIL' },
  {
    name: 'configFileServiceRegistration',
    key: 'config_file_service_registration',
    effect: 'new services of configuration files stay out of the catalog',
  },
] as const

export interface AgentTokenCheckOptions {
  agentTokens: Pick<AgentTokens, 'get'>
  resolver: Resolver
  logger: Logger
}

export class AgentTokenCheck {
  readonly #options: AgentTokenCheckOptions
  /** The refused secrets that have been logged already, by token name. */
  readonly #refused = new Map<string, string>()

  constructor(options: AgentTokenCheckOptions) {
    this.#options = options
  }

  /** Call it when the tokens of the agent or of the cluster have changed. */
  async run(): Promise<void> {
    const { agentTokens, resolver, logger } = this.#options
    for (const { name, key, effect } of used) {
      const secret = agentTokens.get(name)
      if (secret !== '') await resolver.learn?.(secret)
      const { mode } = resolver
      const found = secret === '' || mode === 'off' ? undefined : resolver.resolve(secret)
      if (!(found instanceof MeshError)) {
        if (this.#refused.delete(name) && found) logger.info(`the cluster accepts the token acl.tokens.${key} again`)
        continue
      }
      // Any other error code means that no server can verify the token right now.
      if (found.code !== 'permission-denied' || this.#refused.get(name) === secret) continue
      this.#refused.set(name, secret)
      logger.warn(
        { error: found.message },
        `the cluster refuses the token acl.tokens.${key}: ${mode === 'enforce' ? '' : 'once ACLs are enforced, '}${effect}; create a token and set it: isthmus acl set-agent-token ${key} TOKEN`,
      )
    }
  }
}
