/** Finds YAML files of other programs in a configuration directory, which Consul does not read: those of containers and of monitoring often lie there. */
import { isObject } from '../../lib/shape.ts'
import { memberOf } from './split-unsupported.ts'
import { nearKeyHint } from './key-hints.ts'
import { FileConfig } from './schema.ts'
import { UnservedConfig } from './unserved.ts'

const schemas = [FileConfig, UnservedConfig]

/** True if no key at the top can be meant for an agent. A file with a single one is ours, and its mistakes are errors. */
export function isForeign(settings: Record<string, unknown>): boolean {
  const keys = Object.keys(settings)
  return keys.length > 0 && keys.every(key => isForeignKey(key, settings[key]))
}

function isForeignKey(key: string, value: unknown): boolean {
  // Files for containers have both: a version, and a map of services by name.
  if (key === 'version') return true
  if (key === 'services') return isObject(value) && !('name' in value)
  return schemas.every(schema => memberOf(schema, key) === undefined) && nearKeyHint(key, schemas) === ''
}
