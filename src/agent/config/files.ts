/** Parses the files of the agent's configuration (HCL, JSON or YAML) into maps of keys. `load.ts` checks the keys. */
import { readFileSync, readdirSync, statSync } from 'node:fs'
import { extname, join } from 'node:path'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { parseHcl } from '../../lib/text/hcl.ts'
import { duplicateKeys } from '../../lib/text/json-keys.ts'
import { isObject } from '../../lib/shape.ts'
import { decodeText } from '../../lib/text/text-file.ts'
import { parseYaml } from '../../lib/text/yaml-on-demand.ts'
import { withTypedText } from '../../lib/typed-text.ts'
import { isForeignYaml } from './foreign-files.ts'
import { FileConfig } from './schema.ts'
import { UnservedConfig } from './unserved.ts'
import { formatOf, type ConfigFormat } from '../../lib/text/document-format.ts'

export interface ConfigFile {
  path: string
  value: Record<string, unknown>
  text: string
}

const formats: Record<string, ConfigFormat> = { '.hcl': 'hcl', '.json': 'json', '.yaml': 'yaml', '.yml': 'yaml' }

/** Reads a file, or the files of a directory in alphabetical order. `format` applies to files without a known extension. */
export function readConfigPath(path: string, format: ConfigFormat | undefined, warnings: string[]): ConfigFile[] {
  try {
    if (!statSync(path).isDirectory()) return [readConfigFile(path, format)]
    const read: ConfigFile[] = []
    for (const name of readdirSync(path).sort()) {
      const file = join(path, name)
      // Follows links: in a directory that is mounted into a container, files may be links into a hidden directory.
      if (!statSync(file, { throwIfNoEntry: false })?.isFile()) continue
      if (namedFormat(name) === 'yaml' && isForeignYaml(decodeText(readFileSync(file), file)))
        warnings.push(`${file} is not read: it has no key of an agent's configuration`)
      else if (format ?? namedFormat(name)) read.push(readConfigFile(file, format))
      else warnings.push(`${file} is not read: its name ends neither in .hcl nor in .json, .yaml or .yml`)
    }
    return read
  } catch (error) {
    if (error instanceof MeshError) throw error
    throw new MeshError('invalid', `cannot read configuration ${path}: ${messageOf(error)}`, { cause: error })
  }
}

export function namedFormat(name: string): ConfigFormat | undefined {
  return formats[extname(name).toLowerCase()]
}

/** Replaces the position in an error of JSON.parse by line and column. */
function withPlace(message: string, text: string): string {
  return message.replace(/ in JSON at position (\d+).*$/s, (_, position: string) => {
    const lines = text.slice(0, Number(position)).split('\n')
    return `, at line ${lines.length}, column ${lines.at(-1)!.length + 1}`
  })
}

function readConfigFile(path: string, format: ConfigFormat | undefined): ConfigFile {
  const text = decodeText(readFileSync(path), path)
  return parseConfigFile(text, path, namedFormat(path) ?? format ?? formatOf(text))
}

export function parseConfigFile(text: string, path: string, format: ConfigFormat): ConfigFile {
  if (text.trim() === '') return { path, value: {}, text }
  const failed = (why: string, cause?: unknown) => new MeshError('invalid', `failed to parse ${path}: ${why}`, { cause })
  let value: unknown
  if (format === 'hcl' && !text.trimStart().startsWith('{')) {
    const parsed = parseHcl(text)
    if (!parsed.ok) throw failed(parsed.message)
    value = parsed.value
  } else {
    try {
      value = format === 'yaml' ? yamlSettings(text) : JSON.parse(text)
    } catch (error) {
      if (format === 'hcl' && /^\{\s*[A-Za-z_][\w-]*\s*[={]/.test(text.trimStart())) {
        throw failed('HCL has no braces around the whole file: leave out the first and the last one', error)
      }
      throw failed(withPlace(messageOf(error), text), error)
    }
  }
  if (!isObject(value)) throw failed('the top level must be a map of keys')
  const twice = text.trimStart().startsWith('{') && format !== 'yaml' ? duplicateKeys(text) : []
  for (const { path: key, line } of twice) {
    // JSON.parse keeps only the last value of a key, so the first definition would never be registered.
    if (/^(?:service|check)s?$/i.test(key))
      throw failed(`line ${line}: ${key} is defined twice; put all of them in one list, ${key.replace(/s?$/, 's')}`)
  }
  return { path, value, text }
}

function yamlSettings(text: string): unknown {
  const [first, second] = parseYaml(text)
  if (second) throw new Error('write one YAML document, without "---" between its keys')
  return first && withTypedText(first, FileConfig, UnservedConfig)
}

/** Returns the 1-based line of a key. Returns undefined if the word occurs more than once, or if the text has only one line. */
export function lineOfKey(text: string, key: string): number | undefined {
  const places = [...text.matchAll(/[\w-]+/g)].filter(([word]) => word === key)
  const [place] = places
  return places.length === 1 && text.trim().includes('\n') ? text.slice(0, place!.index).split('\n').length : undefined
}
