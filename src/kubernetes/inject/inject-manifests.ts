/** Injects sidecars into the workloads of a YAML stream. Other documents pass through. */
import { randomUUID } from 'node:crypto'
import * as z from 'zod'
import { messageOf } from '../../lib/errors.ts'
import { isObject } from '../../lib/shape.ts'
import { UserError } from '../../lib/user-error.ts'
import { loadYaml } from '../../lib/text/yaml-on-demand.ts'
import type { ConfigMap, KubeObject, PodTemplate } from '../api/objects.ts'
import { parseSettings } from '../settings.ts'
import { injectPod, type InjectOptions } from './inject-pod.ts'

export const templatePaths = new Map<string, string[]>([
  ['Pod', []],
  ['CronJob', ['spec', 'jobTemplate', 'spec', 'template']],
])
for (const kind of ['Deployment', 'StatefulSet', 'DaemonSet', 'ReplicaSet', 'ReplicationController', 'Job'])
  templatePaths.set(kind, ['spec', 'template'])

const objects = z.array(z.object({})).optional()
const ports = z.array(z.object({ containerPort: z.number().int().min(1).max(65_535) })).optional()
const containers = z.array(z.object({ name: z.string(), ports, env: objects }))
/** Checks the shape of a pod template, because no API server has validated a manifest file. */
export const Template = z.object({
  metadata: z.object({ annotations: z.record(z.string(), z.string()).nullish() }).nullish(),
  spec: z.object({ containers, initContainers: containers.optional(), volumes: objects }),
})

/** Kubernetes reads YAML 1.1, where 0644 is octal and "yes" needs its quotes. */
const yamlOptions = {
  version: '1.1',
  aliasDuplicateObjects: false,
  lineWidth: 0,
} as const

type Mesh = Pick<InjectOptions, 'settings' | 'ca'>
type Manifest = Partial<KubeObject> & { kind?: string; items?: Manifest[] }

export function parseMeshConfigMap(text: string, file: string): Mesh {
  const { 'settings.json': settings, 'ca.pem': ca } = (parseDocuments(text, file)[0] as ConfigMap | undefined)?.data ?? {}
  if (!settings || !ca)
    throw new UserError(
      `${file} lacks settings.json or ca.pem; once the server is ready, run: kubectl get configmap isthmus -n isthmus -o yaml`,
    )
  return { settings: parseSettings(settings, file), ca }
}

export function injectManifests(text: string, file: string, mesh: Mesh, defaultNamespace: string): { yaml: string; warnings: string[] } {
  const manifests = parseDocuments(text, file).flatMap(each => (each.kind?.endsWith('List') && each.items) || each)
  const workloads = manifests.filter(each => templatePaths.has(each.kind ?? ''))
  if (workloads.length === 0) throw new UserError(`${file} contains none of the kinds ${[...templatePaths.keys()].join(', ')}`)
  const warnings = workloads.flatMap(workload => {
    const name = `${workload.kind} ${workload.metadata?.name}`
    try {
      const pod = fieldAt(workload, templatePaths.get(workload.kind!)!)
      Template.parse(pod)
      const namespace = { name: workload.metadata?.namespace ?? defaultNamespace }
      const injection = injectPod(pod as PodTemplate, { ...mesh, namespace, workload: workload.metadata?.name, probeKey: randomUUID() })
      for (const { path, value } of injection.patch) {
        const fields = path.split('/').slice(1)
        Object.assign(fieldAt(pod, fields.slice(0, -1)) as object, { [fields.at(-1)!]: value })
      }
      return injection.warnings.map(each => `${name}: ${each}`)
    } catch (error) {
      throw new UserError(`${file}: ${name}: ${error instanceof z.ZodError ? z.prettifyError(error) : messageOf(error)}`)
    }
  })
  return { yaml: manifests.map(each => loadYaml().stringify(each, yamlOptions)).join('---\n'), warnings }
}

export function parseDocuments(text: string, file: string): Manifest[] {
  const documents = loadYaml().parseAllDocuments(text, {
    ...yamlOptions,
    // Kubernetes reads dates and 12:30 as strings.
    customTags: tags => tags.filter(each => typeof each === 'string' || !(each.tag.endsWith(':timestamp') || each.format === 'TIME')),
  })
  return [...documents].flatMap((document): Manifest[] => {
    if (document.errors[0]) throw new UserError(`${file} is not valid YAML: ${document.errors[0].message}`)
    const value: unknown = document.toJS()
    return isObject(value) ? [value] : []
  })
}

export function fieldAt(object: unknown, path: readonly string[]): unknown {
  return path.reduce((at, name) => (isObject(at) ? at[name] : undefined), object)
}
