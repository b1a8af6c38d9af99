/** Registers the services of `share --app` and `import --listen`, whose sidecars run in the host's `sidecar --all`. */
import { apiPath } from '../api-client/api-path.ts'
import type { AgentClient } from '../api-client/client.ts'
import { doing } from '../api-client/errors.ts'
import { isOwnAddress } from '../lib/net/own-addresses.ts'
import { hostOfUrl, hostPort, isLoopbackHost } from '../lib/net/address.ts'
import { UserError } from '../lib/user-error.ts'
import { hostService, managedTag, sidecarsTokenMeta } from '../mesh/catalog/single-host.ts'
import { isSameName, sidecarId } from '../mesh/names/service-name.ts'
import { poll } from './poll.ts'

export interface UpstreamView {
  DestinationName: string
  DestinationPeer?: string
  LocalBindAddress?: string
  LocalBindPort: number
  Config?: Record<string, unknown>
}

/** The `Proxy` of a sidecar's registration. The rest of a managed service is derived from it. */
export interface ProxyView {
  LocalServiceAddress?: string
  LocalServicePort?: number
  Config?: Record<string, unknown>
  Upstreams?: UpstreamView[]
}

/** The commands check ports on their own host, which proves nothing about another one. */
export function demandLocalAgent({ address }: AgentClient, flag: string): void {
  if (!address.startsWith('unix:') && !isLoopbackHost(hostOfUrl(address)) && !isOwnAddress(hostOfUrl(address)))
    throw new UserError(`${flag} needs the agent of this host. Run the command on the host of ${address}.`)
}

export class ManagedService {
  readonly #client: AgentClient
  readonly #name: string

  constructor(client: AgentClient, name: string) {
    this.#client = client
    this.#name = name
  }

  /** Returns undefined unless this agent has the service, and these commands have registered it. */
  async read(): Promise<ProxyView | undefined> {
    const { status, body } = await this.#client.call('GET', apiPath`/v1/agent/service/${sidecarId(this.#name)}`, {}, [403, 404])
    const found = status === 200 ? (this.#client.parse(body) as { Tags?: string[]; Proxy: ProxyView }) : undefined
    return found?.Tags?.includes(managedTag) ? found.Proxy : undefined
  }

  /** True if the cluster has a service of this name, or the agent one of this ID, that was registered in another way. */
  async isTaken(): Promise<boolean> {
    const all = await doing('listing services', this.#client.json<Record<string, string[]>>('GET', '/v1/catalog/services'))
    const own = await this.#client.json<Record<string, { Tags: string[] }>>('GET', '/v1/agent/services')
    const tags = [...Object.entries(all), ...Object.entries(own).map(([id, { Tags }]) => [id, Tags] as const)]
    return tags.some(([name, each]) => isSameName(name, this.#name) && !each.includes(managedTag))
  }

  /** Registers the service, or removes it if `Proxy` is undefined. An app must be listening, because its check starts as passing. */
  async write(Proxy: ProxyView | undefined): Promise<void> {
    const Name = this.#name
    if (Proxy === undefined) {
      await this.#client.call('PUT', apiPath`/v1/agent/service/deregister/${Name}`, {}, [404])
      return this.#setIdentity(false)
    }
    await this.#setIdentity(true)
    const { LocalServiceAddress: host = '', LocalServicePort: Port } = Proxy
    const Check = Port ? { Name: 'App listening', TCP: hostPort(host, Port), Interval: '3s', Status: 'passing' } : undefined
    const body = { Name, Port, Tags: [managedTag], Check, Connect: { SidecarService: { Proxy } } }
    await doing(`registering ${Name}`, this.#client.call('PUT', '/v1/agent/service/register', { body }))
  }

  /** Waits until the sidecar is healthy and `isDone` returns true. */
  async awaitSidecar(isDone = () => Promise.resolve(true)): Promise<void> {
    const path = apiPath`/v1/agent/health/service/id/${sidecarId(this.#name)}`
    const isServing = async () => {
      // Tokens have no check-and-set, so a concurrent command may have overwritten the identity.
      await this.#setIdentity(true)
      return (await isDone()) && (await this.#client.call('GET', path, {}, [429, 503])).status !== 503
    }
    if (await poll(isServing)) return
    throw new UserError(
      `The sidecar of ${this.#name} has not become ready, so nothing was changed. It needs "isthmus up" or "isthmus sidecar --all" on the agent's host. If that runs, its log has the cause (journalctl -u isthmus-sidecars).`,
    )
  }

  /** On a host of `isthmus up`, the sidecars' token has an identity for each managed service, and no wider rights. */
  async #setIdentity(isWanted: boolean): Promise<void> {
    const self = await this.#client.json<{ Meta?: Record<string, string> }>('GET', '/v1/agent/self')
    const accessor = self.Meta?.[sidecarsTokenMeta]
    // The token keeps one identity, with which the process lists the sidecars.
    if (accessor === undefined || this.#name === hostService) return
    const path = apiPath`/v1/acl/token/${accessor}`
    const token = await doing(
      "reading the sidecars' token",
      this.#client.json<{ ServiceIdentities?: { ServiceName: string }[] }>('GET', path),
    )
    const before = token.ServiceIdentities ?? []
    const ServiceIdentities = [
      ...before.filter(each => each.ServiceName !== this.#name),
      ...(isWanted ? [{ ServiceName: this.#name }] : []),
    ]
    if (ServiceIdentities.length === before.length) return
    const reported = this.#client.accessHeaders.length
    await doing("changing the sidecars' token", this.#client.call('PUT', path, { body: { ...token, ServiceIdentities } }))
    // Undoing a registration ends no access, so the agent's report about this token would mislead.
    this.#client.accessHeaders.length = reported
  }
}
