/** Loads yaml at its first use: it has 70 modules, and most files are HCL or JSON. */
import { createRequire } from 'node:module'
import type * as Yaml from 'yaml'
import type { Readings } from '../typed-text.ts'

const require = createRequire(import.meta.url)

export function loadYaml(): typeof Yaml {
  return require('yaml') as typeof Yaml
}

/** Returns the documents that are not empty. Pass each to `withTypedText`. */
export function parseYaml(text: string): Readings[] {
  const { parseAllDocuments, visit } = loadYaml()
  return parseAllDocuments(text, { stringKeys: true }).flatMap(document => {
    // The library only warns of an unknown tag, and would read `!env HOST` as `HOST`.
    const error = document.errors[0] ?? document.warnings.find(each => each.code === 'TAG_RESOLVE_FAILED')
    if (error?.code === 'BAD_ALIAS') throw new Error(`put quotes around a value that begins with *: ${error.message}`)
    if (error) throw error
    const value: unknown = document.toJS()
    visit(document, {
      Scalar(place, node) {
        if (place !== 'key' && node.value !== null) node.value = node.source
      },
    })
    return value === null ? [] : { value, texts: document.toJS() as unknown }
  })
}
