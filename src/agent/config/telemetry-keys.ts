/** The keys of `telemetry` that have an effect. The keys that are accepted without effect are in unserved.ts. */
import * as z from 'zod'
import { splitHostPort } from '../../lib/net/address.ts'

export const Telemetry = z.object({
  statsdAddress: z.string().optional(),
  dogstatsdAddr: z.string().optional(),
  dogstatsdTags: z.array(z.string()).default([]),
  hostMetricsAddress: z
    .string()
    .refine(text => splitHostPort(text) !== undefined, 'write HOST:PORT')
    .optional(),
  metricsPrefix: z.string().default('isthmus'),
  disableHostname: z.boolean().default(false),
})
export type Telemetry = z.infer<typeof Telemetry>

/** A malformed address is only a warning, so that it stops no agent. */
export function telemetryWarnings({ statsdAddress, dogstatsdAddr }: Telemetry): string[] {
  return Object.entries({ statsd_address: statsdAddress, dogstatsd_addr: dogstatsdAddr })
    .filter(([, address]) => address && !splitHostPort(address))
    .map(([key, address]) => `telemetry.${key} ${JSON.stringify(address)} gets no metrics: write HOST:PORT of a UDP port`)
}
