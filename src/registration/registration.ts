/**
 * The registration of a proxy by its own process: with the agent of this host, or on a node of its own at a server. Of several processes that serve in
 * turn, the first registers and the last deregisters.
 */
import type { HttpFlags } from '../api-client/settings.ts'
import type { HostPort } from '../lib/net/address.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import type { Logger } from '../lib/log.ts'
import type { CheckStatus } from '../mesh/catalog/check.ts'

export interface Registration {
  /** Where it is registered, for messages. */
  readonly place: string
  readonly proxyId: string
  /** Where the proxy reaches its app; undefined for a unix socket or a gateway. */
  readonly app: HostPort | undefined
  /** For the proxy. */
  readonly agent: AgentAddress
  /** Registers the service. Throws if it is refused. If nothing answers, it goes on trying. */
  begin(logger: Logger): Promise<void>
  /** Called in a process that takes over from another. */
  takeOver?(logger: Logger): Promise<void>
  /** Another process has taken over. */
  handedOver?(): Promise<void>
  /** Runs the checks of the proxy or the app again and again until they pass, because it is starting. */
  hurry?(what: 'proxy' | 'app', until: AbortSignal): void
  /** Why the service gets no calls yet; undefined if it does. */
  problem(): Promise<string | undefined>
  /** The agent does not know the proxy (any more). */
  again(): void
  /** Adds to the meta of the service, and registers it again in the background. */
  addMeta?(meta: Record<string, string>): void
  /** Called when `again` has succeeded. */
  onRegisteredAgain?: () => void
  /** Deregisters the service. Never throws. */
  end(): Promise<void>
  /** True while the app fails a check that this process runs, and no server accepts the report. */
  isAppDownUnreported?: (() => boolean) | undefined
  /** Takes a report of the app about a TTL check. */
  report?: ((checkId: string, status: CheckStatus, output: string) => void) | undefined
}

export interface PlaceFlags extends Pick<HttpFlags, 'httpAddr'> {
  node?: string
  /** Under which others reach the proxy. */
  address?: string
  cacheDir?: string
  admin?: HostPort
}
