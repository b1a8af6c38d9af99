/** Reads config entries from files and directories. It asks no agent. */
import { readdirSync, realpathSync, statSync } from 'node:fs'
import { basename, join } from 'node:path'
import { withNextStep } from '../../../../api-client/next-steps.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { readFile, readText } from '../../../../lib/host/user-input.ts'
import { parseDocument, parseDocuments } from '../../../../lib/text/document.ts'
import { field } from '../../../../lib/text/field.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { listed } from '../../../../lib/text/listed.ts'
import { decodeText } from '../../../../lib/text/text-file.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { isConfigEntryKind, parseConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { EntryDocument } from '../../../../mesh/validation/entry-document.ts'
import { partitionOfEntry } from '../../../../mesh/config/entry-partition.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { writeAllLimits } from '../../../../wire/api/config.ts'
import type { CliContext } from '../../../context.ts'

type Document = Record<string, unknown>

/** A config entry as its file has it. */
export interface FileEntry {
  document: Document
  /** The file's name, as messages show it. */
  file: string
}

const entryFile = /\.(?:hcl|json|ya?ml)$/i
const documentation = /\.md$|(?:^|\/)(?:README|LICENSE|CODEOWNERS)[^/]*$/i

export function isDirectory(path: string): boolean {
  try {
    return path !== '-' && statSync(path).isDirectory()
  } catch {
    // Reading the path as a file reports the error.
    return false
  }
}

/** Throws if a directory has no config entry, because that is more often a failed checkout or mount than the intended state. */
export async function readEntries(paths: readonly string[], context: CliContext): Promise<FileEntry[]> {
  const found: FileEntry[] = []
  const seen = new Set<string>()
  for (const path of paths) {
    const { files, skipped } = isDirectory(path) ? filesIn(path) : { files: [path], skipped: [] }
    if (skipped.length > 0)
      context.stderr.write(`Note: only *.hcl, *.json, *.yaml and *.yml are read, and not: ${visible(listed(skipped))}\n`)
    if (files.length === 0) throw new UserError(`${path} has no *.hcl, *.json, *.yaml or *.yml file; check the path`)
    for (const file of files) {
      // Two links to one file do not define its entries twice.
      const real = files[0] === path ? path : realpathSync(file)
      if (seen.has(real)) continue
      seen.add(real)
      for (const document of documentsOf(await readText(file, context), file))
        found.push({ document, file: file === '-' ? 'standard input' : file })
    }
  }
  return found
}

export async function readEntry(file: string, context: CliContext): Promise<Document> {
  return parseDocument(await readText(file, context), file, EntryDocument)
}

/** Lists the files of a directory and its subdirectories. It follows links, and ignores hidden names such as `.git`. */
function filesIn(directory: string): { files: string[]; skipped: string[] } {
  const [files, skipped, visited]: [string[], string[], Set<string>] = [[], [], new Set()]
  let bytes = 0
  function visit(path: string): void {
    const stats = statSync(path)
    if (stats.isDirectory()) {
      if (visited.has(realpathSync(path))) return
      visited.add(realpathSync(path))
      for (const name of readdirSync(path).sort()) if (!name.startsWith('.')) visit(join(path, name))
    } else if (entryFile.test(path)) {
      if (!stats.isFile()) throw new Error(`${path} is not a regular file; remove it`)
      if ((bytes += stats.size) > writeAllLimits.bytes)
        throw new Error(`with ${path}, its files exceed ${writeAllLimits.bytes / 2 ** 20} MiB; remove those that are not config entries`)
      files.push(path)
    } else if (!documentation.test(path)) skipped.push(path)
  }
  try {
    visit(directory)
  } catch (error) {
    throw new UserError(`Failed to read the directory ${directory}: ${messageOf(error)}`, 1, { cause: error })
  }
  return { files, skipped }
}

/**
 * True if the files have config entries, and not an agent's configuration. An agent reads no subdirectories, so those count only if the
 * directory has no files of its own.
 */
export function hasEntries(paths: readonly string[]): boolean {
  return paths.some(path => {
    try {
      if (!isDirectory(path)) {
        // A pipe can be read only once.
        const documents = statSync(path).isFile() ? documentsOf(decodeText(readFile(path), path), path) : []
        return documents.some(each => isConfigEntryKind(String(field(each, 'kind'))))
      }
      const { files } = filesIn(path)
      const own = files.filter(file => file === join(path, basename(file)))
      return own.length > 0 ? hasEntries(own) : files.length > 0
    } catch {
      // The validation reports a file that cannot be read.
      return false
    }
  })
}

export function isEmptyDirectory(path: string): boolean {
  return isDirectory(path) && filesIn(path).files.length === 0
}

/** Throws if the entry has a wrong key or type. The agent checks the rest. */
export function checkForm({ document, file }: FileEntry, namesFile: boolean): void {
  const parsed = parseConfigEntry(document)
  if (parsed.ok || parsed.code !== 'bad-request') return
  const label = typeof field(document, 'kind') === 'string' ? ` ${labelOf(document)}` : ''
  const which = namesFile ? `${label} in ${file}` : ''
  throw new UserError(withNextStep(`Failed to decode config entry input${which}: ${parsed.text.trimEnd()}`))
}

/** The entries must be of one partition. */
export function refuseDuplicates(entries: readonly FileEntry[]): void {
  for (const [first, second] of Map.groupBy(entries, each => nameKey(labelOf(each.document))).values())
    if (second) throw new UserError(`${labelOf(second.document)} is defined in ${first!.file} and again in ${second.file}; remove one`)
}

/** Returns the entry's `Partition` field. That field overrides the environment, but must not contradict --partition. */
export function partitionOfFile(entry: Document, flags: { partition?: string | undefined }): string | undefined {
  const named = partitionOfEntry(entry)
  if (named === undefined || !flags.partition || flags.partition === named) return named
  throw new UserError(`the entry has Partition ${JSON.stringify(named)}, and --partition is ${flags.partition}; leave out one of them`)
}

/** Returns `KIND/NAME`. */
export function labelOf(entry: Document): string {
  const kind = String(field(entry, 'kind'))
  return `${kind}/${entryName(entry, kind)}`
}

/** `mesh` and `proxy-defaults` have a single entry whose name may be omitted. */
export function entryName(entry: Document, kind: string): string {
  const name = field(entry, 'name')
  if (typeof name === 'number' || (typeof name === 'string' && name !== '')) return String(name)
  return kind === 'proxy-defaults' ? 'global' : kind === 'mesh' ? 'mesh' : ''
}

/**
 * Parses one of three forms: a document, or several in YAML; a JSON list, as `GET /v1/config/KIND` returns; or consecutive JSON objects, as
 * `config read` prints in a loop.
 */
function documentsOf(text: string, name: string): Document[] {
  if (text.trimStart().startsWith('[')) return listOf(text, name)
  const parts = text.trimStart().startsWith('{') ? text.split(/(?<=^\})\s+(?=^\{)/m) : [text]
  return parts.flatMap(part => parseDocuments(part, name, EntryDocument))
}

function listOf(text: string, name: string): Document[] {
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch (error) {
    throw new UserError(`${name === '-' ? 'standard input' : name} is not a valid JSON list: ${messageOf(error)}`, 1, { cause: error })
  }
  return (value as unknown[]).flatMap(each => parseDocuments(JSON.stringify(each), name, EntryDocument))
}
