/**
 * Chooses the ACL token of each service: `SERVICE.token` in the token directory, or else the token of the process. A service never gets the
 * token of another service.
 */
import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import type { AgentAddress } from '../../lib/net/agent-address.ts'

export class ServiceTokens {
  /** The number of tokens that `agentForList` last chose from. */
  count = 1
  readonly #agent: AgentAddress
  readonly #directory: string | undefined
  #listAttempt = 0

  constructor(agent: AgentAddress, directory: string | undefined) {
    this.#agent = agent
    this.#directory = directory
  }

  /**
   * Returns the agent settings for one service. The token file is looked up at each request. The other settings are inherited, not copied,
   * because the address changes when an agent with `secure = true` starts after this process.
   */
  agentFor(service: () => string): AgentAddress {
    const get = () => {
      const file = this.#directory && join(this.#directory, `${encodeURIComponent(service())}.token`)
      return file && existsSync(file) ? file : this.#agent.tokenFile
    }
    return Object.create(this.#agent, { tokenFile: { get } }) as AgentAddress
  }

  /** Returns the agent settings for listing the sidecars. Any service identity may list them, so the process needs no token of its own. */
  agentForList(): AgentAddress {
    const directory = this.#directory
    const files = directory && existsSync(directory) ? readdirSync(directory).filter(name => name.endsWith('.token')) : []
    const all = files.map((name): AgentAddress => ({ ...this.#agent, tokenFile: join(directory!, name) }))
    if (this.#agent.token || this.#agent.tokenFile || all.length === 0) all.unshift(this.#agent)
    this.count = all.length
    return all[this.#listAttempt % all.length]!
  }

  useNextForList(): void {
    this.#listAttempt += 1
  }
}
