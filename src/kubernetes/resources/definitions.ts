/**
 * Generates the CustomResourceDefinitions from the schemas of config entries. Unknown fields are preserved so that the controller can reject
 * them. If Kubernetes pruned a misspelled condition instead, the intention would allow more than its author meant.
 */
import type * as z from 'zod'
import { wireSchema, type JsonSchema } from '../../lib/text/wire-schema.ts'
import { configEntryKinds } from '../../mesh/config/config-entry.ts'
import { apiGroup, apiVersion } from '../conventions.ts'
import { descriptionKey, descriptions } from './descriptions.ts'
import { GuestSpec } from './guest-spec.ts'
import { resourceKinds, type ResourceKind } from './kinds.ts'
import { ImportSpec, PeerPolicySpec, ShareSpec } from './sharing-specs.ts'
import { Destination, isManagedField, PeeringSpec } from './specs.ts'

const specs: Record<string, z.ZodType> = { Share: ShareSpec, Import: ImportSpec, PeerPolicy: PeerPolicySpec, Guest: GuestSpec }
const open = { 'x-kubernetes-preserve-unknown-fields': true }
const status = {
  description:
    'The condition Synced reports errors and warnings. Enforced, where present, is True once all affected proxies have confirmed.',
  type: 'object',
  ...open,
}
const synced = '.status.conditions[?(@.type=="Synced")]'

/** The chart's template, with one definition on each line. */
export function definitionsTemplate(): string {
  const documents = resourceKinds.map(kind => `---\n${JSON.stringify(definitionOf(kind))}\n`)
  return `# Generated from src/kubernetes/resources by \`npm run docs\`.\n${documents.join('')}`
}

function definitionOf({ kind, plural, entry }: ResourceKind): object {
  const fields = Object.entries(wireSchema(entry ? configEntryKinds[entry] : (specs[kind] ?? PeeringSpec))['properties'] as JsonSchema)
  const properties = Object.fromEntries(fields.filter(([name]) => !isManagedField(name)))
  if (entry === 'service-intentions') properties['Destination'] = wireSchema(Destination)
  if (entry === 'imported-services') properties['Peer'] = { type: 'string' }
  const spec = { description: 'The settings. An unknown field is refused, not dropped.', ...structural({ properties }, [kind]) }
  const version = {
    name: apiVersion,
    served: true,
    storage: true,
    subresources: { status: {} },
    additionalPrinterColumns: [
      { name: 'Synced', type: 'string', jsonPath: `${synced}.status` },
      { name: 'Enforced', type: 'string', jsonPath: '.status.conditions[?(@.type=="Enforced")].status' },
      { name: 'Message', type: 'string', jsonPath: `${synced}.message` },
      { name: 'Age', type: 'date', jsonPath: '.metadata.creationTimestamp' },
    ],
    schema: { openAPIV3Schema: { type: 'object', description: descriptions[descriptionKey([kind])], properties: { spec, status } } },
  }
  return {
    apiVersion: 'apiextensions.k8s.io/v1',
    kind: 'CustomResourceDefinition',
    // Helm must keep the definitions on uninstall, because deleting one deletes all resources of its kind.
    metadata: { name: `${plural}.${apiGroup}`, annotations: { 'helm.sh/resource-policy': 'keep' } },
    spec: { group: apiGroup, scope: 'Namespaced', names: { kind, plural, categories: ['isthmus'] }, versions: [version] },
  }
}

/** Kubernetes accepts only "structural" schemas: one type for each field. `path` is the kind, followed by the names of the fields. */
function structural(schema: JsonSchema, path: readonly string[]): JsonSchema {
  const { type, properties, items, additionalProperties, oneOf, anyOf } = schema as Partial<Record<string, JsonSchema>>
  if (oneOf) return { 'x-kubernetes-int-or-string': true }
  if (anyOf) return structural(anyOf[0] as JsonSchema, path)
  if (items) return { type, items: structural(items, path) }
  if (properties) {
    const fields = Object.entries(properties).map(([wire, each]) => {
      const name = fieldName(wire)
      return [name, { description: descriptions[descriptionKey([...path, name])], ...structural(each as JsonSchema, [...path, name]) }]
    })
    return { type: 'object', properties: Object.fromEntries(fields), ...open }
  }
  if (additionalProperties) return { type, additionalProperties: structural(additionalProperties, path) }
  return type ? { type } : open
}

/** `TLSMinVersion` becomes `tlsMinVersion`, and `MutualTLSMode` becomes `mutualTLSMode`. */
function fieldName(wire: string): string {
  return wire.replace(/^[A-Z]+(?![a-z])|^[A-Z]/, start => start.toLowerCase())
}
