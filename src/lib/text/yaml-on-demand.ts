/** Loads yaml at its first use: it has 70 modules, and most files are HCL or JSON. */
import { createRequire } from 'node:module'
import type * as Yaml from 'yaml'

const require = createRequire(import.meta.url)

export function loadYaml(): typeof Yaml {
  return require('yaml') as typeof Yaml
}

export function parseYaml(text: string): unknown {
  return loadYaml().parse(text)
}
