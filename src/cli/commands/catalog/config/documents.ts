/** Reads config entries from several files or lists, in an order in which an agent accepts them. */
import { messageOf } from '../../../../lib/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { readText } from '../../../../lib/host/user-input.ts'
import type { CliContext } from '../../../context.ts'
import { field, parseDocument } from '../../../../lib/text/document.ts'

type Document = Record<string, unknown>

/** Kinds are written in this order, because an entry may refer to entries of earlier kinds. Kinds that are not listed come last. */
const order = [
  'proxy-defaults',
  'mesh',
  'jwt-provider',
  'service-defaults',
  'service-resolver',
  'service-splitter',
  'service-router',
  'service-intentions',
]

export async function readEntries(files: readonly string[], context: CliContext): Promise<Document[]> {
  const found: Document[] = []
  for (const file of files) found.push(...documentsOf(await readText(file, context), file))
  return found.toSorted((a, b) => rank(a) - rank(b))
}

function rank(entry: Document): number {
  const at = order.indexOf(String(field(entry, 'kind')))
  return at < 0 ? order.length : at
}

/**
 * Parses one of three forms: a single document; a JSON list, as `GET /v1/config/KIND` returns; or consecutive JSON objects, as
 * `config read` prints in a loop.
 */
function documentsOf(text: string, name: string): Document[] {
  if (text.trimStart().startsWith('[')) return listOf(text, name)
  const parts = text.trimStart().startsWith('{') ? text.split(/(?<=^\})\s+(?=^\{)/m) : [text]
  return parts.map(part => parseDocument(part, name))
}

function listOf(text: string, name: string): Document[] {
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch (error) {
    throw new UserError(`${name === '-' ? 'standard input' : name} is not a valid JSON list: ${messageOf(error)}`, 1, { cause: error })
  }
  return (value as unknown[]).map(each => parseDocument(JSON.stringify(each), name))
}
