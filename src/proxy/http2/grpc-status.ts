/** Reads the status of a gRPC call from its trailers, and chooses the gRPC status of local replies. */

/**
 * Maps an HTTP status to a gRPC status, as gRPC's http-grpc-status-mapping does. An exceeded quota (429) becomes RESOURCE_EXHAUSTED, which
 * clients do not retry at once.
 */
export function grpcStatusFor(status: number): number {
  switch (status) {
    case 400:
      return 13
    case 401:
      return 16
    case 403:
      return 7
    case 404:
      return 12
    case 429:
      return 8
    case 502:
    case 503:
    case 504:
      return 14
    default:
      return 2
  }
}

/** The gRPC status in trailers, or -1. Trailers are few, and the status usually comes first. */
export function grpcStatusOf(fields: readonly string[]): number {
  for (let i = 0; i < fields.length; i += 2) {
    if (fields[i] !== 'grpc-status') continue
    const status = Number(fields[i + 1])
    return Number.isInteger(status) ? status : -1
  }
  return -1
}
