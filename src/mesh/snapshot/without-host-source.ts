/**
 * The settings for a sidecar that cannot apply the source address `host`: an Envoy, or a sidecar outside Linux. It would connect from
 * 127.0.0.1, so it gets no way to its app. Its outbound calls still work.
 */
import { hostSource } from '../catalog/source-address.ts'
import type { Self } from './snapshot.ts'

export function usesHostSource({ app }: Self): boolean {
  return app?.sourceAddress === hostSource || app?.fallback?.sourceAddress === hostSource
}

/** Clearing `app` would not suffice, because a client agent that reaches no server rebuilds it. */
export function withoutHostSource(self: Self): Self {
  if (!usesHostSource(self)) return self
  const app = { address: self.app!.address, port: 0 }
  return { ...self, app, refusesCallers: true, inboundPeers: [], expose: [], exposedChecks: undefined }
}
