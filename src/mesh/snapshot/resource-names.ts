/**
 * Builds and parses the names of snapshot resources. This file is separate from the schemas, so that the hook in child processes does not
 * load them.
 */
import type { UpstreamName } from './snapshot.ts'

export const names = {
  /** Name of an upstream that targets a prepared query. It differs from the names of all services. */
  queried: (query: string) => `query ${query}`,
  /** Returns the prepared query of an upstream name; undefined if the upstream targets a service. */
  queryOf: (upstream: string) => (upstream.startsWith('query ') ? upstream.slice('query '.length) : undefined),
  upstream: (service: string, peer: string) => (peer === '' ? service : `${service}?peer=${peer}`),
  /** Upstream name of a service in another partition. */
  inPartition: (service: string, partition: string) => `${service}?partition=${partition}`,
  /** Upstream name of any service: local, at a peer or in another partition. */
  of: ({ service, peer, partition }: UpstreamName): string =>
    partition === undefined ? names.upstream(service, peer) : names.inPartition(service, partition),
  /** The reverse of `of`. */
  parse: (upstream: string): UpstreamName => {
    const [, service = upstream, kind, place = ''] = /^(.*)\?(peer|partition)=(.*)$/.exec(upstream) ?? []
    return kind === 'partition' ? { service, peer: '', partition: place } : { service, peer: place }
  },
  /** Returns the value that represents a partition in a field for a peer's name, as in intention sources. No peer can have such a name. */
  partitionSource: (partition: string) => `partition:${partition}`,
  /** Reserved name by which a transparent Envoy subscribes to every service that it may call. */
  allCallable: '?all',
  /** Reserved name by which a sidecar with an HTTP proxy port subscribes to the `captured` resource. */
  captured: '?captured',
  /** Reserved service name for an imported host with ports (mesh/plan/port-tables.ts). */
  ports: (host: string) => `?ports=${host}`,
  isReserved: (name: string) => name.startsWith('?'),
  /** Name of the `intentions` resource with the sources of a called name that also apply at other services. */
  called: (name: string) => `?called=${name.toLowerCase()}`,
  /** The name of a chain's target. */
  target: (service: string, id: string) => `${service}/${id}`,
  /** Returns the name that the app dials, for the name of an upstream or of a chain's target. */
  dialledOf: (upstream: string) => upstream.split('/', 1)[0]!,
  /** Resource name of the local cluster's CA roots. No peer can have this name. */
  localRoots: '@local',
} as const
