// Runs a test file, whose imports of src come from the bundle of build.js. Without a file, it loads all modules to list their exports and fill the code cache.
import { writeFileSync } from 'node:fs'
import { registerHooks } from 'node:module'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { runCached } from '../../dist/src/cli/code-cache.js'

const folder = resolve(import.meta.dirname, '../../dist/test-bundle')
runCached(join(folder, 'modules.cjs'), 'tests')

if (process.argv[2] === undefined) {
  const names = {}
  for (const [key, load] of Object.entries(globalThis.bundledModules)) names[key] = Object.keys(await load())
  writeFileSync(join(folder, 'exports.json'), JSON.stringify(names))
} else {
  registerHooks(await import('./hooks.js'))
  // tap names a test and its testdir after the main script.
  process.argv.splice(1, 2, resolve(process.argv[2]))
  await import(pathToFileURL(process.argv[1]).href)
}
