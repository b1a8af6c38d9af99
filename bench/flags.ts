/** Parsers for the flags that several benchmarks have. */
import { existsSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { InvalidArgumentError } from 'commander'

export function invalid(advice: string): never {
  throw new InvalidArgumentError(advice)
}

export const listOf = (known: readonly string[]) => (text: string) =>
  text.split(',').map(word => (known.includes(word) ? word : invalid(`Choose from ${known.join(', ')}.`)))

/** Parses the path of a dist directory. */
export const build = (text: string) => (existsSync(join(text, 'bin/isthmus.js')) ? resolve(text) : invalid('It has no bin/isthmus.js.'))
