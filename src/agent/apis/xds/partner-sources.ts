/** Chooses the source address from which an Envoy connects to a shared app on loopback. An Envoy has only one for all callers of an app. */
import { otherLoopback } from '../../../lib/dial/partner-source.ts'
import { hostSource } from '../../../mesh/catalog/source-address.ts'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'

export class PartnerSources {
  /**
   * The services that have been shared during this xDS stream. They keep their source address after the last share has ended, because the
   * Envoy gets its new cluster before its new intentions.
   */
  readonly #shared = new Set<string>()

  readonly of = ({ service, inboundPeers, serviceSourceAddress, isTemporary }: Self): string | undefined => {
    if (inboundPeers.length > 0) this.#shared.add(service)
    if (!this.#shared.has(service)) return undefined
    if (serviceSourceAddress !== undefined && serviceSourceAddress !== hostSource) return serviceSourceAddress
    return isTemporary ? undefined : otherLoopback
  }
}
