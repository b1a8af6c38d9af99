/**
 * Writes the agent's services and checks to the catalog, if their tokens allow it. Definitions from configuration files use their own token
 * or one of the agent's. Registrations through the API have been authorized already. Records that are already in the catalog are always
 * updated: a service whose token is gone must not keep a stale health status.
 */
import type { Logger } from '../../../lib/log.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import { checkPermissions, servicePermissions } from '../../../mesh/acl/service-permissions.ts'
import type { CheckDefinition } from '../../../mesh/catalog/check.ts'
import type { NodeService, ServiceDefinition } from '../../../mesh/catalog/service.ts'
import { sidecarId } from '../../../mesh/names/service-name.ts'
import type { Catalog, CatalogChange, RegisterRequest } from '../../state/catalog/catalog.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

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

  /** Declares the services and checks that come from configuration files. Call it before they are registered. */
  define({ services, checks }: { services: readonly ServiceDefinition[]; checks: readonly CheckDefinition[] }): void {
    this.#services = new Map(
      services.flatMap(({ id, name, token = '', connect }) => [
        [id || name, token] as const,
        [sidecarId(id || name), connect?.sidecarService?.token || token] as const,
      ]),
    )
    this.#checks = new Map(checks.map(({ id, name = '', token = '' }) => [id || name, token]))
  }

  /** The current definitions that were refused, each with the reason. */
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

  /** Removes the unauthorized parts of a request. Returns an empty list if nothing is left. */
  #allowed(request: RegisterRequest): RegisterRequest[] {
    const { node, service, check, checks = [] } = request
    // A request with an address registers the server's own node and service, which is always allowed.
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

  /** `service` is the name of the check's service; undefined if that service is not registered. */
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
    // Warn only once, because each sync retries the registration.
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

/** True for a service check without its own token. Such a check is registered with the permission of its service. */
export function isCoveredByService({ serviceId, token }: Pick<CheckDefinition, 'serviceId' | 'token'>): boolean {
  return Boolean(serviceId) && !token
}

const serviceText = (id: string) => `service ${JSON.stringify(id)}`
const checkText = (id: string) => `check ${JSON.stringify(id)}`
