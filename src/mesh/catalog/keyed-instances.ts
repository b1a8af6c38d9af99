/**
 * The sidecars behind the mesh gateways of an isthmus peer. The exporter lists the healthy ones under opaque keys. A caller names a key in
 * its ClientHello (wire/peering/instance-protocol.ts), and the gateway passes that connection to the sidecar with the key. A peer sends this data,
 * so the schema limits everything that costs a caller time or memory.
 */
import * as z from 'zod'
import { hashPolicy, LoadBalancer } from '../config/entry-members.ts'

/** Key in the Meta of a mesh gateway that selects instances by their keys. Envoys do not have it. */
export const selectsInstancesMeta = 'isthmus-selects-instances'

export const keyedLimits = { keyLength: 12, instances: 1024, hashPolicies: 16, nameLength: 256, ringSize: 8192 } as const

export const instanceKeyPattern = new RegExp(`^[0-9a-f]{${keyedLimits.keyLength}}$`)

/** The weight of each instance, by its key. */
export const InstanceWeights = z
  .record(z.string().regex(instanceKeyPattern), z.number().int().min(1).max(128))
  .refine(weights => Object.keys(weights).length <= keyedLimits.instances)

const name = z.string().max(keyedLimits.nameLength).optional()
const ringSize = z.number().int().min(0).max(keyedLimits.ringSize).optional().catch(keyedLimits.ringSize)

const boundedHashPolicy = hashPolicy.extend({
  field: name,
  fieldValue: name,
  cookieConfig: hashPolicy.shape.cookieConfig.unwrap().extend({ path: name }).optional(),
})

const boundedLoadBalancer = LoadBalancer.extend({
  policy: name,
  ringHashConfig: z.object({ minimumRingSize: ringSize, maximumRingSize: ringSize }).optional(),
  hashPolicies: z.array(boundedHashPolicy).max(keyedLimits.hashPolicies).optional(),
})

export const KeyedInstances = z.object({
  weights: InstanceWeights,
  /** The exporter's settings. Invalid ones are ignored, and the keys are still used. */
  loadBalancer: boundedLoadBalancer.optional().catch(undefined),
})
export type KeyedInstances = z.infer<typeof KeyedInstances>
