/** The part that Kubernetes adds to observations: the names of pods and workloads, events, and fixes in its own terms (src/kubernetes/adoption). */
import type { Sighting, Suggestions } from '../../wire/observed.ts'
import type { Found } from '../traffic/problems.ts'
import type { ObservedService } from './observations.ts'

export interface Platform {
  /** Stores the sightings of a pod's sidecar, and returns the positions of those that it must repeat. Callers are local service names. */
  report(service: string, meta: Readonly<Record<string, string>>, sightings: readonly Sighting[]): Promise<number[]>
  /** Returns the problems found on the platform. The caller must filter them by the permissions of the request's token. */
  problems(): Promise<Found[]>
  suggest(observed: readonly ObservedService[], options: { namespace: string; withDenied: boolean }): Suggestions
}
