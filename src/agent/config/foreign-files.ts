/**
 * Detects YAML files of other programs in a configuration directory. Consul ignores YAML, so container and monitoring files are often
 * there.
 */
import { isObject } from '../../lib/shape.ts'
import { loadYaml } from '../../lib/text/yaml-on-demand.ts'
import { memberOf } from './split-unsupported.ts'
import { nearKeyHint } from './key-hints.ts'
import { FileConfig } from './schema.ts'
import { UnservedConfig } from './unserved.ts'

const schemas = [FileConfig, UnservedConfig]

/**
 * Whether the file belongs to another program, because none of its top-level keys can be meant for an agent. A single agent key makes it an
 * agent's file, whose mistakes are errors.
 */
export function isForeignYaml(text: string): boolean {
  // `parseYaml` would refuse the tags that other programs define, such as `!reset` in a Compose file.
  const document = loadYaml().parseDocument(text)
  const settings: unknown = document.errors.length === 0 && document.toJS()
  if (!isObject(settings)) return false
  const keys = Object.keys(settings)
  return keys.length > 0 && keys.every(key => isForeignKey(key, settings[key]))
}

function isForeignKey(key: string, value: unknown): boolean {
  // Compose files have a `version`, and a map of `services` by name.
  if (key === 'version') return true
  if (key === 'services') return isObject(value) && !('name' in value)
  return schemas.every(schema => memberOf(schema, key) === undefined) && nearKeyHint(key, schemas) === ''
}
