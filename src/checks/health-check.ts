/** Builds the catalog's record of a check from its definition. */
import { formatDuration } from '../lib/duration.ts'
import type { CheckDefinition, HealthCheck } from '../mesh/catalog/check.ts'
import { typeOf } from './probes.ts'

/** For a check that is defined within a service (`inService`), an unset interval or timeout is shown as an empty string, not as zero. */
export function healthCheckOf(
  definition: CheckDefinition,
  place: { node: string; checkId: string; name: string; service?: { id: string; service: string; tags: string[] } },
  inService: boolean,
): HealthCheck {
  const print = (ms: number | undefined) => (inService && !ms ? '' : formatDuration(ms ?? 0))
  return {
    node: place.node,
    checkId: place.checkId,
    name: place.name,
    status: definition.status || 'critical',
    notes: definition.notes ?? '',
    output: '',
    serviceId: place.service?.id ?? '',
    serviceName: place.service?.service ?? '',
    serviceTags: place.service?.tags ?? [],
    type: typeOf(definition),
    interval: print(definition.intervalMs),
    timeout: print(definition.timeoutMs),
    exposedPort: 0,
    definition: {},
    createIndex: 0,
    modifyIndex: 0,
  }
}
