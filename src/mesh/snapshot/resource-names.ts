/** The names of snapshot resources. Apart from their schemas, so that the hook in child processes loads none of those. */
import type { UpstreamName } from './snapshot.ts'

export const names = {
  /** Of an upstream that leads to a prepared query. Differs from the names of all services. */
  queried: (query: string) => `query ${query}`,
  /** Undefined for an upstream that leads to a service. */
  queryOf: (upstream: string) => (upstream.startsWith('query ') ? upstream.slice('query '.length) : undefined),
  upstream: (service: string, peer: string) => (peer === '' ? service : `${service}?peer=${peer}`),
  /** Of a service in another partition. */
  inPartition: (service: string, partition: string) => `${service}?partition=${partition}`,
  /** Of a service here, at a peer or in another partition. */
  of: ({ service, peer, partition }: UpstreamName): string =>
    partition === undefined ? names.upstream(service, peer) : names.inPartition(service, partition),
  /** The reverse of `of`. */
  parse: (upstream: string): UpstreamName => {
    const [, service = upstream, kind, place = ''] = /^(.*)\?(peer|partition)=(.*)$/.exec(upstream) ?? []
    return kind === 'partition' ? { service, peer: '', partition: place } : { service, peer: place }
  },
  /** Cannot be the name of a peer. */
  partitionSource: (partition: string) => `partition:${partition}`,
  /** The subscription of an Envoy: to every service that it may call, if it is transparent. */
  allCallable: '?all',
  /** That of a sidecar with an HTTP proxy port: to the `captured` resource. */
  captured: '?captured',
  isReserved: (name: string) => name.startsWith('?'),
  /** The name of a chain's target. */
  target: (service: string, id: string) => `${service}/${id}`,
  /** Cannot be the name of a peer. */
  localRoots: '@local',
} as const
