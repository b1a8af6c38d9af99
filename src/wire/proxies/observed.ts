/** The reports of a proxy about its calls, and the intentions that a server suggests from them. */
import * as z from 'zod'
import { maxFaultNames, type NamesFault } from '../dns/host-names.ts'

/** PUT ObservedReport -> ObservedReply. */
export const observedPath = (proxyId: string) => `/v1/internal/isthmus/observed/${encodeURIComponent(proxyId)}`
export const suggestionsPath = '/v1/isthmus/suggestions'

export const maxSightings = 100

export const Sighting = z.discriminatedUnion('kind', [
  /** A call with mTLS. `caller` is a SPIFFE id. `isRefused` is set only for a call that no intention has decided. */
  z.object({ kind: z.literal('call'), caller: z.string().max(2048), hasIntention: z.boolean(), isRefused: z.boolean() }),
  /**
   * A connection without mTLS. If `mayWait` is set, the sidecar reports this connection again when the server asks it to
   * (`ObservedReply.again`).
   */
  z.object({
    kind: z.literal('plaintext'),
    address: z.union([z.ipv4(), z.ipv6()]),
    port: z.number().int().min(1).max(65_535),
    isRefused: z.boolean(),
    mayWait: z.boolean().optional(),
  }),
  /** The app of a terminating pod has closed its port while callers were connected. */
  z.object({ kind: z.literal('lost-drain') }),
])
export type Sighting = z.infer<typeof Sighting>

/** A successful call between the local `service` and the service `remote` of a peer, at most `ageMs` ago. */
export const PeerCall = z.object({
  service: z.string(),
  peer: z.string(),
  remote: z.string().max(256),
  isInbound: z.boolean(),
  ageMs: z
    .number()
    .min(0)
    .max(2 ** 40),
})
export type PeerCall = z.infer<typeof PeerCall>

const text = z.string().max(256)

export const NamesFaults: z.ZodType<NamesFault[]> = z
  .array(
    z.object({ code: text, detail: text.optional(), names: z.array(text).max(maxFaultNames).optional(), count: z.number().optional() }),
  )
  .max(8)

export const ObservedReport = z.object({
  sightings: z.array(Sighting).max(maxSightings),
  peerCalls: z.array(PeerCall).max(maxSightings).default([]),
  /** The result of the check of the host's names, from the sidecar of `host`. It replaces the previous one. */
  namesFaults: NamesFaults.optional(),
})

/** `again` has the indexes of the sightings to repeat, because the server cannot identify their source yet. */
export const ObservedReply = z.object({ again: z.array(z.number()) })

export interface Suggestions {
  /** ServiceIntentions of Kubernetes. Absent on other clusters. */
  Resources?: object[]
  /** Config entries, on clusters without Kubernetes. */
  Entries?: object[]
  /** Calls and plaintext callers for which the operator must take another step. */
  Notes: { Text: string; Next: string }[]
}
