/** The keys in a peering's `meta` for the operator's note on the partner, and for its expected name. The partner receives neither. */
import type { Peering } from './peering.ts'

export const partnerMeta = {
  note: 'isthmus-note',
  /** The name that the partner's cluster is expected to have. An invitation sets it to the name of the peering. */
  callsItself: 'isthmus-calls-itself',
} as const

/** Spells the name of a cluster as a peer name. */
export function asPeerName(datacenter: string): string {
  return datacenter.toLowerCase().replaceAll(/[^a-z0-9]/g, '-')
}

/** Returns the name that the partner's cluster has stated, spelled as a peer name. It is empty until that cluster has connected. */
export function statedName({ remote }: Pick<Peering, 'remote'>): string {
  return asPeerName(remote.datacenter).slice(0, 64)
}

/** Returns the name that the partner has stated, if it is not the expected one. */
export function unexpectedName({ meta, remote }: Pick<Peering, 'meta' | 'remote'>): string | undefined {
  const [expected, stated] = [meta?.[partnerMeta.callsItself], statedName({ remote })]
  return expected && stated && stated !== expected ? stated : undefined
}
