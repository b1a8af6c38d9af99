/**
 * The interface by which a proxy registers itself: with the agent of this host, or on a node of its own at a server. Across hot restarts,
 * the first process registers and the last one deregisters.
 */
import type { HttpFlags } from '../api-client/settings.ts'
import type { HostPort } from '../lib/net/address.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import type { Logger } from '../lib/log.ts'
import type { CheckStatus } from '../mesh/catalog/check.ts'

export interface Registration {
  /** Describes where the proxy is registered, for messages. */
  readonly place: string
  readonly proxyId: string
  /** Where the proxy reaches its app; undefined for a unix socket or a gateway. */
  readonly app: HostPort | undefined
  /** Address and credentials with which the proxy calls the control plane. */
  readonly agent: AgentAddress
  /** Registers the service. Throws if the registration is refused. If nothing responds, it keeps trying. */
  begin(logger: Logger): Promise<void>
  /** Called in a process that takes over from another. */
  takeOver?(logger: Logger): Promise<void>
  /** Called when another process has taken over. */
  handedOver?(): Promise<void>
  /** Runs the checks of a starting proxy or app at short intervals, until they pass or `until` is aborted. */
  hurry?(what: 'proxy' | 'app', until: AbortSignal): void
  /** Returns the reason why the service gets no calls yet, or undefined if it does. */
  problem(): Promise<string | undefined>
  /** Registers again. Call this when the agent does not know the proxy. */
  again(): void
  /** Adds to the meta of the service, and registers it again in the background. */
  addMeta?(meta: Record<string, string>): void
  /** Called when a registration that `again()` started has succeeded. */
  onRegisteredAgain?: () => void
  /** Deregisters the service. Never throws. */
  end(): Promise<void>
  /** True while the app fails a check that this process runs, and no server accepts the report. */
  isAppDownUnreported?: (() => boolean) | undefined
  /** Records the app's update of a TTL check. */
  report?: ((checkId: string, status: CheckStatus, output: string) => void) | undefined
}

export interface PlaceFlags extends Pick<HttpFlags, 'httpAddr'> {
  node?: string
  /** Address at which others reach the proxy. */
  address?: string
  cacheDir?: string
  admin?: HostPort
}
