/**
 * Registers services and checks from configuration files, at start and on reload. Removes those that the files no longer define, even if
 * the files changed while the agent was stopped. For that, the store records which ids came from files.
 */
import type { CheckDefinition } from '../../../mesh/catalog/check.ts'
import { definedChecks, serviceCheckId } from '../../../mesh/catalog/registration.ts'
import type { ServiceDefinition } from '../../../mesh/catalog/service.ts'
import { sidecarId } from '../../../mesh/names/service-name.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Store } from '../../state/store/store.ts'
import type { LocalAgent } from './local-agent.ts'

export interface Configured {
  services: ServiceDefinition[]
  checks: CheckDefinition[]
  nodeMeta?: Record<string, string>
  enableLocalScriptChecks?: boolean
  enableScriptChecks?: boolean
  checkOutputMaxSize?: number
  discardCheckOutput?: boolean
}

interface Named {
  services: string[]
  checks: string[]
}

export class ConfiguredServices {
  readonly #agent: LocalAgent
  readonly #store: Store
  readonly #locks = new KeyedMutex()
  #named: Named | undefined
  /** The checks that the files define outside of services. During a reload, also the former ones. */
  checks: readonly CheckDefinition[] = []

  constructor(agent: LocalAgent) {
    this.#agent = agent
    this.#store = agent.store
  }

  /** Runs reloads one after another, so that each can remove what the previous one registered. */
  apply(configured: Configured): Promise<void> {
    return this.#locks.run('', () => this.#apply(configured))
  }

  async #apply(configured: Configured): Promise<void> {
    const { services, checks, checkOutputMaxSize: maxBytes = 4096, discardCheckOutput: discard = false } = configured
    const scripts = configured.enableLocalScriptChecks || configured.enableScriptChecks ? 'files' : 'files-disabled'
    this.#agent.limitOutput({ maxBytes, discard })
    if (configured.nodeMeta) await this.#agent.describeNode(configured.nodeMeta)
    const before = this.#named ?? (await this.#load())
    const next = namesOf(services, checks)
    this.checks = [...this.checks, ...checks]
    // Record both old and new names first: if this run fails halfway, the next one can still remove them.
    await this.#keep({ services: union(before.services, next.services), checks: union(before.checks, next.checks) })
    for (const id of before.checks) if (!next.checks.includes(id) && this.#agent.checks().has(id)) await this.#agent.deregisterCheck(id)
    for (const id of before.services) if (!next.services.includes(id) && this.#agent.service(id)) await this.#agent.deregisterService(id)
    // Register checks of the node first; otherwise a new service that depends on them would pass briefly.
    for (const check of checks) if (!check.serviceId) await this.#agent.registerCheck(check, { scripts })
    for (const service of services) await this.#agent.registerService(service, { scripts })
    for (const check of checks) if (check.serviceId) await this.#agent.registerCheck(check, { scripts })
    this.checks = checks
    await this.#keep(next)
    this.#agent.runApiPrograms(configured.enableScriptChecks ?? false)
  }

  async #load(): Promise<Named> {
    const entry = await this.#store.get(keys.localConfigured())
    return entry ? (JSON.parse(Buffer.from(entry.value).toString()) as Named) : { services: [], checks: [] }
  }

  async #keep(named: Named): Promise<void> {
    const json = JSON.stringify(named)
    if (json !== JSON.stringify(this.#named ?? (await this.#load()))) {
      await this.#store.txn({ ops: [{ op: 'put', key: keys.localConfigured(), value: Buffer.from(json) }] })
    }
    this.#named = named
  }
}

/** Returns the ids of all configured services and checks, including the sidecars and checks that the services define. */
function namesOf(services: readonly ServiceDefinition[], checks: readonly CheckDefinition[]): Named {
  const named: Named = { services: [], checks: checks.map(each => each.id || (each.name ?? '')) }
  const add = (id: string, own: readonly CheckDefinition[]) => {
    named.services.push(id)
    named.checks.push(...own.map((_, i) => serviceCheckId(id, own, i)))
  }
  for (const service of services) {
    const id = service.id || service.name
    const sidecar = service.connect?.sidecarService
    add(id, definedChecks(service))
    // A sidecar without checks of its own gets the two default ones.
    const own = sidecar && definedChecks(sidecar)
    if (own) add(sidecarId(id), own.length > 0 ? own : [{}, {}])
  }
  return named
}

function union(a: string[], b: string[]): string[] {
  return [...new Set([...a, ...b])]
}
