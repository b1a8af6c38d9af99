// Skips a stage of the build if its inputs have not changed since it last succeeded. Deleting dist/ makes every stage run again.
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'

/** Every stage depends on the build scripts and on the installed packages. */
const commonInputs = ['scripts', 'package.json', 'node_modules/.package-lock.json']

/** Uses the change time, because a tool that restores an older file may restore its modification time too. */
function describe(path) {
  const stats = statSync(path, { throwIfNoEntry: false })
  if (!stats?.isDirectory()) return `${path} ${stats?.size} ${stats?.ctimeMs}`
  const names = readdirSync(path).filter(name => name !== 'node_modules' && !name.startsWith('.'))
  return names.map(name => describe(join(path, name))).join('\n')
}

/**
 * Calls `build`, which must throw if it fails. `inputs` and `outputs` are files or folders below `root`, and `key` is any further input.
 * Progress goes to standard error, because `npm pack --json` builds too.
 */
export async function buildStage(root, { name, progress, inputs, outputs, key = '' }, build) {
  const stampFile = join(root, 'dist', '.stages', name)
  const described = [...commonInputs, ...inputs].map(path => describe(join(root, path)))
  const stamp = createHash('sha256')
    .update([key, ...described].join('\n'))
    .digest('hex')
  const isBuilt = existsSync(stampFile) && outputs.every(path => existsSync(join(root, path)))
  if (isBuilt && readFileSync(stampFile, 'utf8') === stamp) return
  console.error(`${progress}...`)
  rmSync(stampFile, { force: true })
  await build()
  mkdirSync(dirname(stampFile), { recursive: true })
  writeFileSync(stampFile, stamp)
}
