/** Parses documents in HCL, JSON or YAML into a map of keys. */
import type * as z from 'zod'
import { formatOf } from './document-format.ts'
import { MeshError, messageOf } from '../errors.ts'
import { isObject } from '../shape.ts'
import { withTypedText } from '../typed-text.ts'
import { parseHcl } from './hcl.ts'
import { UserError } from '../user-error.ts'
import { parseYaml } from './yaml-on-demand.ts'

type Document = Record<string, unknown>

/**
 * Parses the documents of a file; only YAML can have several. `name` is the name of the file, or `-` for standard input. `schema` says
 * which values of YAML are text, and checks nothing.
 */
export function parseDocuments(text: string, name: string, schema: z.ZodType): Document[] {
  const where = placeOf(name)
  const format = formatOf(text)
  if (format === 'hcl' || (format !== 'json' && /\.hcl$/i.test(name))) {
    const parsed = parseHcl(text)
    if (!parsed.ok) throw new UserError(`Failed to parse ${where}: ${parsed.message}`)
    return [parsed.value]
  }
  let values: unknown[]
  try {
    values = format === 'json' ? [JSON.parse(text)] : parseYaml(text).map(each => withTypedText(each, schema))
  } catch (error) {
    const fault = error instanceof MeshError ? `Failed to parse ${where}` : `${where} is neither HCL nor JSON nor YAML`
    throw new UserError(`${fault}: ${messageOf(error)}`, 1, { cause: error })
  }
  if (values.some(Array.isArray)) throw new UserError(`${where} must contain a map of keys, not a list; in YAML, put --- between documents`)
  if (values.length === 0 || !values.every(isObject)) throw new UserError(`${where} must contain a map of keys in HCL, JSON or YAML`)
  return values
}

/** Like `parseDocuments`, for a file that must have one document. */
export function parseDocument(text: string, name: string, schema: z.ZodType): Document {
  const [first, second] = parseDocuments(text, name, schema)
  if (second) throw new UserError(`${placeOf(name)} has several YAML documents, and this command reads one; put each in a file of its own`)
  return first!
}

function placeOf(name: string): string {
  return name === '-' ? 'standard input' : name
}
