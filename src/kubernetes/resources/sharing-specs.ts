/**
 * The specs of Share, Import and PeerPolicy. The fields of Share and Import match the arguments and flags of `isthmus share` and `isthmus
 * import`. An empty list grants nothing.
 */
import * as z from 'zod'
import { readDuration } from '../../lib/duration.ts'
import { MeshError } from '../../lib/errors.ts'
import { emptyImports, type ImportedServices, importProblem, normaliseImports } from '../../mesh/config/imported-services.ts'
import { quotaProblem } from '../../mesh/config/quotas.ts'
import { readRate } from '../../mesh/config/rate.ts'
import { readImportTargets, withImport } from '../../mesh/sharing/import-items.ts'
import type { ShareTerms } from '../../mesh/sharing/shares.ts'
import { peerNamePattern } from '../../mesh/names/service-name.ts'
import type { CustomResource } from '../api/objects.ts'
import { parseSpec } from './specs.ts'
import { readShareRequest, type Shared } from '../../agent/mesh/sharing/share-request.ts'

const names = z.array(z.string().min(1).max(256)).max(50).optional()

export const ShareSpec = z.strictObject({
  /** Default: the name of the resource. */
  services: names,
  with: names,
  paths: names,
  except: names,
  methods: names,
  for: z.string().optional(),
  /** The expiry time, in RFC 3339 format. */
  until: z.string().optional(),
  rate: z.string().optional(),
  burst: z.number().int().optional(),
  concurrency: z.number().int().optional(),
  members: names,
  hostHeader: z.string().optional(),
})

export const ImportSpec = z.strictObject({ services: names, for: names, hosts: names })

const namespaces = z.array(z.string().regex(/^(?:\*|[a-z0-9-]{1,63})$/, 'write the name of a namespace, or "*" for all')).optional()
export const PeerPolicySpec = z.strictObject({
  /** Default: the name of the resource. */
  peer: z.string().optional(),
  shareFrom: namespaces,
  importInto: namespaces,
})

export interface ShareDefinition extends Shared {
  terms: ShareTerms
  forMs: number | undefined
}

const invalid = (text: string) => new MeshError('invalid', text)

export function shareOf({ metadata, spec }: CustomResource): ShareDefinition {
  const { services = [metadata.name], with: callers = [], ...given } = parseSpec(ShareSpec, spec ?? {})
  const forMs = given.for === undefined ? undefined : readDuration(given.for)
  if (given.for !== undefined && (forMs === undefined || !/[smhd]$/.test(given.for)))
    throw invalid('spec.for: write a duration with a unit, such as 12h or 30d')
  if (given.until !== undefined && (given.for !== undefined || !z.iso.datetime({ offset: true }).safeParse(given.until).success))
    throw invalid('spec.until: write a time with a zone, such as 2027-01-31T12:00:00Z, and omit spec.for')
  const rate = given.rate === undefined ? undefined : readRate(given.rate)
  if (given.rate !== undefined && !rate) throw invalid('spec.rate: write a rate such as 100/s, 600/m or 1000/h')
  const limits = { ...rate, requestsMaxBurst: given.burst ?? rate?.requestsMaxBurst, maxConcurrentRequests: given.concurrency }
  const problem = quotaProblem(limits)
  if (problem !== undefined) throw invalid(`spec.rate, spec.burst or spec.concurrency: ${problem}`)
  const { paths, except, methods, members, hostHeader, until: expiresAt } = given
  const terms = { paths, except, methods, members, hostHeader, expiresAt, limits }
  if (services.length === 0 || callers.length === 0) return { services: [], callers: [], members: [], terms, forMs }
  return { ...readShareRequest({ ...terms, services, callers, ttlMs: forMs }), terms, forMs }
}

/** Converts an Import to one imported-services entry for each peer that it names. */
export function importsOf({ spec }: CustomResource): ImportedServices[] {
  const { services = [], for: callers = [], hosts } = parseSpec(ImportSpec, spec ?? {})
  return readImportTargets(services).map(({ peer, services: ofPeer }) => {
    const entry = emptyImports(peer)
    for (const name of ofPeer) entry.services = withImport(entry.services, name, { callers, hosts })
    const [problem] = entry.services.flatMap(item => importProblem(peer, item) ?? [])
    if (problem !== undefined) throw invalid(problem)
    return normaliseImports(entry)
  })
}

export function policyOf({ metadata, spec }: CustomResource): z.infer<typeof PeerPolicySpec> & { peer: string } {
  const { peer = metadata.name, ...lists } = parseSpec(PeerPolicySpec, spec ?? {})
  if (!peerNamePattern.test(peer)) throw invalid(`${JSON.stringify(peer)} is not the name of a peer; set spec.peer`)
  return { peer, ...lists }
}

export function policyNotes(resource: CustomResource): string[] {
  const { peer, importInto = [] } = policyOf(resource)
  return importInto.length > 0 ? [`with importInto, a service can call ${peer} only if an import lists it`] : []
}
