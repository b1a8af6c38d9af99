/**
 * Writes the agent's services and checks to the catalog, if their tokens allow it. Those of configuration files have the token of their definition
 * or one of the agent's. Those of the API were registered with permission. What the catalog has already stays up to date in any case: a service
 * whose token is gone must not keep an old health.
 */
import type { Logger } from '../../lib/log.ts'
import type { Permission } from '../../mesh/acl/permission.ts'
import { checkPermissions, servicePermissions } from '../../mesh/acl/service-permissions.ts'
import type { CheckDefinition } from '../../mesh/catalog/check.ts'
import type { NodeService, ServiceDefinition } from '../../mesh/catalog/service.ts'
import { sidecarId } from '../../mesh/names/service-name.ts'
import type { Catalog, CatalogChange, RegisterRequest } from '../catalog/catalog.ts'
import type { Tables } from '../catalog/tables.ts'

export interface TokenCatalogOptions {
  catalog: Catalog
  tables: Tables
  logger: Logger
  /** Whether a definition with this token, or with none, may be registered. */
  mayRegister: (token: string, permissions: readonly Permission[]) => boolean
}

export class TokenCatalog implements Pick<Catalog, 'register' | 'change' | 'deregister'> {
  readonly #options: TokenCatalogOptions
  /** The tokens of services and checks from files, by id. */
  #services = new Map<string, string>()
  #checks = new Map<string, string>()
  /** The permissions that each refused definition lacks. */
  readonly #refused = new Map<string, string[]>()

  constructor(options: TokenCatalogOptions) {
    this.#options = options
  }

  /** Names what comes from configuration files, before it is registered. */
  define({ services, checks }: { services: readonly ServiceDefinition[]; checks: readonly CheckDefinition[] }): void {
    this.#services = new Map(
      services.flatMap(({ id, name, token = '', connect }) => [
        [id || name, token] as const,
        [sidecarId(id || name), connect?.sidecarService?.token || token] as const,
      ]),
    )
    this.#checks = new Map(checks.map(({ id, name = '', token = '' }) => [id || name, token]))
  }

  /** The present definitions that are not registered, with the reason. */
  get refused(): Record<string, string> {
    const defined = [...[...this.#services.keys()].map(serviceText), ...[...this.#checks.keys()].map(checkText)]
    return Object.fromEntries(
      defined.flatMap(what => {
        const needs = this.#refused.get(what)
        return needs ? [[what, `its token lacks ${needs.join(', ')}`]] : []
      }),
    )
  }

  register(request: RegisterRequest): Promise<void> {
    return this.change({ register: [request] })
  }

  async change({ register = [], ...rest }: CatalogChange): Promise<void> {
    const allowed = register.flatMap(each => this.#allowed(each))
    await this.#options.catalog.change({ ...rest, register: allowed })
  }

  deregister(...given: Parameters<Catalog['deregister']>): Promise<void> {
    return this.#options.catalog.deregister(...given)
  }

  /** Without what may not be registered; nothing if nothing is left. */
  #allowed(request: RegisterRequest): RegisterRequest[] {
    const { node, service, check, checks = [] } = request
    // The server's own node and service are always there.
    if (request.address !== undefined) return [request]
    const id = service?.id ?? ''
    if (service && !this.#mayService(node, service as NodeService)) return []
    const nameOf = (serviceId = '') => (serviceId === id ? service : this.#options.tables.serviceOf(node, serviceId))?.service
    const all = check ? [...checks, check] : checks
    const allowed = all.filter(each => this.#mayCheck(node, each.checkId ?? '', each.serviceId ?? '', nameOf(each.serviceId)))
    if (!service && allowed.length === 0 && all.length > 0) return []
    return [allowed.length === all.length ? request : { ...request, check: undefined, checks: allowed }]
  }

  #mayService(node: string, service: NodeService): boolean {
    const token = this.#services.get(service.id)
    if (token === undefined || this.#options.tables.serviceOf(node, service.id)) return true
    return this.#judge(serviceText(service.id), token, servicePermissions(service))
  }

  /** `service` is the name of its service; undefined if that is not registered. */
  #mayCheck(node: string, id: string, serviceId: string, service: string | undefined): boolean {
    if (serviceId !== '' && service === undefined) return false
    const token = this.#checks.get(id)
    if (token === undefined || isCoveredByService({ serviceId, token }) || this.#options.tables.checkOf(node, id)?.serviceId === serviceId)
      return true
    return this.#judge(checkText(id), token, checkPermissions(node, service))
  }

  #judge(what: string, token: string, permissions: readonly Permission[]): boolean {
    const { mayRegister, logger } = this.#options
    if (mayRegister(token, permissions)) {
      this.#refused.delete(what)
      return true
    }
    const needs = permissions.map(
      each => `${each.resource}:${each.access}${each.name === undefined ? '' : ` ${JSON.stringify(each.name)}`}`,
    )
    // It is tried again at each sync.
    if (!this.#refused.has(what)) {
      logger.warn(
        { definition: what, needs },
        'not registered in the catalog: its token lacks permission; give the definition a token, or set acl.tokens.config_file_service_registration',
      )
    }
    this.#refused.set(what, needs)
    return false
  }
}

/** A check of a service that has no token of its own is registered with the permission of that service. */
export function isCoveredByService({ serviceId, token }: Pick<CheckDefinition, 'serviceId' | 'token'>): boolean {
  return Boolean(serviceId) && !token
}

const serviceText = (id: string) => `service ${JSON.stringify(id)}`
const checkText = (id: string) => `check ${JSON.stringify(id)}`
