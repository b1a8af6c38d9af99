/** Extracts the reason from the details of a failed gRPC call, without the boilerplate that grpc-js adds. */
export function grpcReason(details: string): string {
  return details
    .replace(/^No connection established\. Last error: (?:Error: )?/, '')
    .replace(/\.? Resolution note:.*$/s, '')
    .replace(/\s*\(\d{4}-\d\d-\d\dT[\d:.]+Z\)/, '')
}
