/** The settings that the chart writes to the ConfigMap `isthmus`, for servers and for `isthmus inject`. */
import * as z from 'zod'
import { messageOf } from '../lib/errors.ts'
import { UserError } from '../lib/user-error.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'

export const Settings = z.object({
  /** The namespace of the servers. Custom resources in this namespace may configure the whole mesh. */
  namespace: z.string(),
  clusterDomain: z.string().default('cluster.local'),
  image: z.string(),
  imagePullPolicy: z.string().default('IfNotPresent'),
  resources: z.record(z.string(), z.unknown()).default({}),
  transparentProxy: z.boolean().default(true),
  /** Admin partitions by namespace. */
  partitions: z.record(z.string(), z.string()).default({}),
  /** True if the cluster's administrator permits the mode `observe`, in which pods accept plaintext. */
  allowObserve: z.boolean().default(false),
  meshGateway: z.boolean().default(false),
  assignedUids: z.boolean().default(false),
  webhookPort: z.number().int().default(9443),
})
export type Settings = z.infer<typeof Settings>

export function parseSettings(text: string, source: string): Settings {
  try {
    return Settings.parse(JSON.parse(text))
  } catch (error) {
    const problem = error instanceof z.ZodError ? z.prettifyError(error) : messageOf(error)
    throw new UserError(`${source} does not contain the settings that the Helm chart writes: ${problem}`)
  }
}

export function partitionOfNamespace({ partitions }: Settings, namespace: string): string {
  return Object.hasOwn(partitions, namespace) ? partitions[namespace]! : defaultPartition
}

export function serverHost({ namespace }: Settings): string {
  return `isthmus.${namespace}.svc`
}
