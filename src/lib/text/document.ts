/** Parses documents in HCL, JSON or YAML into a map of keys. */
import { formatOf } from './document-format.ts'
import { messageOf } from '../errors.ts'
import { parseHcl } from './hcl.ts'
import { UserError } from '../user-error.ts'
import { parseYaml } from './yaml-on-demand.ts'

/** Parses a document. `name` is the name of its file, or `-` for standard input. */
export function parseDocument(text: string, name: string): Record<string, unknown> {
  const where = name === '-' ? 'standard input' : name
  const format = formatOf(text)
  if (format === 'hcl' || (format !== 'json' && /\.hcl$/i.test(name))) {
    const parsed = parseHcl(text)
    if (!parsed.ok) throw new UserError(`Failed to parse ${where}: ${parsed.message}`)
    return parsed.value
  }
  let value: unknown
  try {
    value = format === 'json' ? JSON.parse(text) : parseYaml(text)
  } catch (error) {
    throw new UserError(`${where} is neither HCL nor JSON nor YAML: ${messageOf(error)}`, 1, { cause: error })
  }
  if (typeof value !== 'object' || value === null || Array.isArray(value)) {
    throw new UserError(`${where} must contain a map of keys in HCL, JSON or YAML`)
  }
  return value as Record<string, unknown>
}

/** The value of a key in any of Consul's spellings, such as `Kind` and `kind`. */
export function field(document: Record<string, unknown>, name: string): unknown {
  const fold = (text: string) => text.toLowerCase().replaceAll('_', '')
  const key = Object.keys(document).find(each => fold(each) === fold(name))
  return key === undefined ? undefined : document[key]
}
