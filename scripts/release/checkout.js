// The checkout that the release scripts package, and their way to run a tool.
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { resolve } from 'node:path'

export const root = resolve(import.meta.dirname, '../..')

export const readJson = (...path) => JSON.parse(readFileSync(resolve(...path), 'utf8'))

export const manifest = readJson(root, 'package.json')

/** Returns the tool's standard output. If it fails, the error has its standard error. */
export function run(command, args, { cwd = root, env } = {}) {
  const options = { cwd, env: { ...process.env, LC_ALL: 'C', ...env }, encoding: 'utf8', stdio: 'pipe', maxBuffer: Infinity }
  return execFileSync(command, args, options)
}
