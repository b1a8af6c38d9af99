// Runs the given test files from their sources in one process: by default those of pure functions (lib, mesh, wire) and the tidy test.
// It builds nothing, so tests that start a program or read the files of a build need `npm test -- FILE`.
import { existsSync, globSync, readFileSync } from 'node:fs'
import { enableCompileCache } from 'node:module'
import { dirname, join } from 'node:path'
import { pathToFileURL } from 'node:url'

const root = dirname(import.meta.dirname)
// Node then strips and compiles only the files that have changed.
enableCompileCache(join(root, '.tap', 'compile-cache'))

const slow = readFileSync(join(root, 'test', 'slow.txt'), 'utf8').split('\n')
/** Excluded: slow tests, tests with an agent or a proxy, which take long to start and stop, and property and cost tests. */
const isQuick = file =>
  !slow.includes(file) &&
  !/(?:-property|cost|log-output)\.test/.test(file) &&
  !/from '[./]+\/(?:agent|proxy|src\/agent|src\/proxy)\//.test(readFileSync(file, 'utf8'))

process.env.TAP_TIMEOUT ??= '600'
const given = process.argv.slice(2)
const unknown = given.find(file => !file.endsWith('.test.ts') || !existsSync(file))
if (unknown !== undefined) {
  console.error(`${unknown} is no test file; name one such as test/lib/text/hcl.test.ts. For options and suffixes, use npm test`)
  process.exit(1)
}
const unitTests = () => globSync(['test/{lib,mesh,wire}/**/*.test.ts', 'test/tidy.test.ts']).sort().filter(isQuick)
const files = given.length > 0 ? given : unitTests()
const write = process.stdout.write.bind(process.stdout)
let cut = ''
/** Prints only failures and the total. */
process.stdout.write = (chunk, ...rest) => {
  const lines = (cut + chunk).split('\n')
  cut = lines.pop()
  for (const line of lines) show(line)
  rest.find(each => typeof each === 'function')?.()
  return true
}
let failing = false
const failed = []
/** Names of the enclosing tests: tap indents each level by four spaces. */
function noteFailure(line) {
  const name = /^( *)not ok \d+ - (.*?)(?: #.*)?(?: \{)?$/.exec(line)
  if (name && !/# (?:SKIP|TODO)/.test(line)) failed.push(`${' '.repeat(name[1].length / 2)}${name[2]}`)
}
process.once('exit', () => {
  if (failed.length > 0) write(`\nFailed, each under what it is part of:\n${failed.reverse().join('\n')}\n`)
})
function show(line) {
  noteFailure(line)
  if (/^\s*(?:not )?ok /.test(line) || /^# (?:Subtest|\{)/.test(line)) failing = /^\s*not ok /.test(line) && !/# (?:SKIP|TODO)/.test(line)
  if (failing || line.startsWith('# {')) write(`${line}\n`)
}
// All files are imported by one module, so that all tests are registered before the first runs. Otherwise tap would end after the first file.
const imports = files.map(file => `import ${JSON.stringify(pathToFileURL(file).href)}`)
await import(`data:text/javascript,${encodeURIComponent(imports.join('\n'))}`)
