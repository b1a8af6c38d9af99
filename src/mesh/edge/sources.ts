/** What the entries of edge gateways refer to. */
import type { EdgeCertificate, EdgeMatch } from './listener.ts'

export interface EdgeSources {
  protocolOf(service: string): string
  /** Without a kind, an entry of either kind. */
  certificate(kind: string, name: string): EdgeCertificate | undefined
}

export const anyRequest: EdgeMatch = { path: { match: 'prefix', value: '' }, method: '', headers: [], query: [] }
