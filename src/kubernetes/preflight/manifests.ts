/** Reads the objects of a preflight from files, folders and standard input. No API server has validated them, so each kind that is used has a schema. */
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import * as z from 'zod'
import { messageOf } from '../../lib/errors.ts'
import { readText, type UserStreams } from '../../lib/host/user-input.ts'
import { parseDocuments } from '../inject/inject-manifests.ts'

const Labels = z.record(z.string(), z.coerce.string()).nullish()

const Manifest = z.looseObject({
  kind: z.string(),
  metadata: z.looseObject({
    name: z.string(),
    namespace: z.string().nullish(),
    labels: Labels,
    annotations: Labels,
    ownerReferences: z.array(z.looseObject({ kind: z.string(), name: z.string() })).nullish(),
  }),
})
export type Manifest = z.infer<typeof Manifest> & { namespace: string }

export class Manifests {
  readonly all: Manifest[] = []
  /** Files and objects that could not be read. */
  readonly skipped = new Set<string>()

  /**
   * Reads a file, a folder or standard input. Within a folder, files that are not valid YAML, such as Helm templates, are skipped. A file
   * that `path` names directly must be valid.
   */
  async read(path: string, defaultNamespace: string, streams: UserStreams): Promise<void> {
    if (path === '-' || !statSync(path, { throwIfNoEntry: false })?.isDirectory())
      return this.#add(await readText(path, streams), path, defaultNamespace)
    const names = readdirSync(path, { recursive: true, encoding: 'utf8' }).filter(each => /^(?!.*(?:^|\/)\.).*\.(?:ya?ml|json)$/.test(each))
    for (const file of names.sort().map(name => join(path, name))) {
      try {
        this.#add(await readText(file, streams), file, defaultNamespace)
      } catch (error) {
        this.skipped.add(messageOf(error).split('\n')[0]!.replace(/:$/, ''))
      }
    }
  }

  /** Returns the objects of a kind that match the schema, from `namespace` or, without it, from all namespaces. */
  of<T extends object>(kind: string, schema: z.ZodType<T>, namespace?: string): (T & Manifest)[] {
    return this.all.flatMap(each => {
      if (each.kind !== kind || (namespace ?? each.namespace) !== each.namespace) return []
      const { data, error } = schema.safeParse(each)
      if (error) this.skip(each, error)
      return data ? [{ ...each, ...data }] : []
    })
  }

  skip({ kind, metadata }: Manifest, { issues: [issue] }: z.ZodError): void {
    this.skipped.add(`${kind} ${metadata.name} is not valid at ${issue!.path.join('.')}: ${issue!.message}`)
  }

  #add(text: string, file: string, defaultNamespace: string): void {
    const objects = parseDocuments(text, file).flatMap(each => (Array.isArray(each.items) ? each.items : each))
    // Kubernetes treats null as an absent field.
    for (const object of JSON.parse(JSON.stringify(objects, (_, value: unknown) => value ?? undefined)) as unknown[]) {
      const { data } = Manifest.safeParse(object)
      if (data) this.all.push({ ...data, namespace: data.metadata.namespace || defaultNamespace })
    }
  }
}

const terms = z.array(z.object({ key: z.string(), operator: z.string(), values: z.array(z.string()).default([]) }))
export const Selector = z.object({ matchLabels: z.record(z.string(), z.string()).default({}), matchExpressions: terms.default([]) })

export function matches({ matchLabels, matchExpressions }: z.infer<typeof Selector>, labels: Readonly<Record<string, string>>): boolean {
  const holds = ({ key, operator, values }: (typeof matchExpressions)[number]) =>
    (operator.endsWith('In') ? values.includes(labels[key]!) : Object.hasOwn(labels, key)) !== operator.includes('Not')
  return Object.entries(matchLabels).every(([key, value]) => labels[key] === value) && matchExpressions.every(holds)
}
