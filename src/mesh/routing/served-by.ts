/** The value of the response header `x-isthmus-served-by` (config/header-names.ts): the fields of the target, as in the query of a URL. */
export interface ServedBy {
  service: string
  /** Empty for the caller's own cluster. */
  peer: string
  partition?: string | undefined
  subset?: string | undefined
}

export function servedByValue({ service, peer, partition, subset }: ServedBy): string {
  return new URLSearchParams({ service, ...(peer && { peer }), ...(partition && { partition }), ...(subset && { subset }) }).toString()
}

export function parseServedBy(value: string): ServedBy {
  const { service = '', peer = '', partition, subset } = Object.fromEntries(new URLSearchParams(value))
  return { service, peer, ...(partition && { partition }), ...(subset && { subset }) }
}
