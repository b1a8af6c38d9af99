/** Lookups for the services and certificates that the entries of edge gateways refer to. */
import type { EdgeCertificate, EdgeMatch } from '../snapshot/edge-listener.ts'
import { names } from '../snapshot/snapshot.ts'

export interface EdgeSources {
  protocolOf(service: string): string
  /** Finds a certificate entry. An empty `kind` matches both kinds of certificate entries. */
  certificate(kind: string, name: string): EdgeCertificate | undefined
}

export const anyRequest: EdgeMatch = { path: { match: 'prefix', value: '' }, method: '', headers: [], query: [] }

/** A service as an entry of a gateway names it. */
export interface Backend {
  name: string
  partition?: string | undefined
}

/** The name of the `upstream` or `chain` resource of a backend. */
export function dialledName({ name, partition }: Backend): string {
  return partition ? names.inPartition(name, partition) : name
}

/** The inverse of `dialledName`. */
export function backendNamed(dialled: string): Backend {
  const [, name, partition] = /^(.*)\?partition=([a-z0-9-]+)$/s.exec(dialled) ?? []
  return name === undefined ? { name: dialled } : { name, partition }
}
