/** The methods of Envoy's aggregated discovery service. Messages stay bytes here, so that Envoy's API is loaded only for the first stream. */
import type { MethodDefinition, ServerDuplexStream } from '@grpc/grpc-js'

export type DiscoveryCall = ServerDuplexStream<Buffer, Buffer>

const same = (bytes: Buffer) => bytes

function method(name: string): MethodDefinition<Buffer, Buffer> {
  return {
    path: `/envoy.service.discovery.v3.AggregatedDiscoveryService/${name}`,
    requestStream: true,
    responseStream: true,
    requestSerialize: same,
    requestDeserialize: same,
    responseSerialize: same,
    responseDeserialize: same,
  }
}

export const discoveryService = { delta: method('DeltaAggregatedResources'), whole: method('StreamAggregatedResources') }
