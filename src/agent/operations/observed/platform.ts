/** The part that Kubernetes adds to observations: the names of pods and workloads, events, and fixes in its own terms (src/kubernetes/adoption). */
import type { Sighting, Suggestions } from '../../../wire/proxies/observed.ts'
import type { Found } from '../diagnostics/problems.ts'
import type { ObservedService } from './observations.ts'

export interface Platform {
  /**
   * Stores what a pod's sidecar has observed. Returns the indexes of the sightings that the sidecar must send again. Callers in the
   * sightings are local service names.
   */
  report(service: string, meta: Readonly<Record<string, string>>, sightings: readonly Sighting[]): Promise<number[]>
  /** Returns the problems found on the platform. The caller must filter them by the permissions of the request's token. */
  problems(): Promise<Found[]>
  suggest(observed: readonly ObservedService[], options: { namespace: string; withDenied: boolean }): Suggestions
}
