// Compiles what has changed, and runs the given test files in one process: by default those of pure functions (lib, mesh, wire) and the tidy test.
// It neither checks types nor bundles the program, so tests that start `isthmus` need `npm test -- FILE`.
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { buildTap } from './build-tap.js'
import { compile } from './compile.js'
import { compiledTest } from './test-files.js'

const root = dirname(import.meta.dirname)
const tests = join(root, 'dist', 'test')
await compile(root)
if (!existsSync(join(tests, 'node_modules'))) await buildTap(root)
process.setSourceMapsEnabled(true)

/** Excluded: tests with an agent or a proxy, which take long to start and stop, and property and cost tests. */
const isQuick = name =>
  /^(?:(?:lib|mesh|wire)\/.*|tidy)\.test\.js$/.test(name) &&
  !/(?:-property|cost|log-output)\.test/.test(name) &&
  !/from '[./]+\/(?:agent|proxy|src\/agent|src\/proxy)\//.test(readFileSync(join(tests, name), 'utf8'))

process.env.TAP_TIMEOUT ??= '600'
const given = process.argv.slice(2).map(file => join(root, compiledTest(file)))
const unknown = process.argv.slice(2).find((_, i) => !existsSync(given[i]))
if (unknown !== undefined) {
  console.error(`there is no test file ${unknown}; for options and suffixes, use npm test`)
  process.exit(1)
}
const files = given.length > 0 ? given : readdirSync(tests, { recursive: true }).flatMap(name => (isQuick(name) ? join(tests, name) : []))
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
