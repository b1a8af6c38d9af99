// Names the test files of each suite, as paths under dist.
import { readdirSync, readFileSync } from 'node:fs'
import { dirname, join, relative, resolve } from 'node:path'

if (process.platform === 'win32') {
  console.error(
    'On Windows, isthmus is supported through WSL. Run "wsl --install", then clone the repository and run the tests inside WSL.',
  )
  process.exit(1)
}

const root = dirname(import.meta.dirname)
const read = path => readFileSync(join(root, path), 'utf8')

/** Accepts the path of a test's source, or of its compiled file. */
export function compiledTest(path) {
  return relative(root, resolve(path))
    .replace(/^test\//, 'dist/test/')
    .replace(/\.ts(?=@|$)/, '.js')
}

export function testFiles() {
  const names = readdirSync(join(root, 'dist', 'test'), { recursive: true }).filter(name => name.endsWith('.test.js'))
  return names.map(name => join('dist', 'test', name)).sort()
}

/** The files that a list such as test/slow.txt names. */
export function listedFiles(list) {
  const [all, listed] = [testFiles(), new Set()]
  for (const line of read(list).match(/^[^#\s]+/gm)) {
    const path = line.replace(/^!/, '')
    const named = all.filter(file => file.startsWith(compiledTest(join(root, path)) + (path.endsWith('/') ? '/' : '')))
    if (named.length === 0) throw new Error(`${list} names ${path}, which has no test; correct or remove that line`)
    for (const file of named) listed[line === path ? 'add' : 'delete'](file)
  }
  return listed
}

export function quickTests() {
  const slow = listedFiles('test/slow.txt')
  return testFiles().filter(file => !slow.has(file))
}

/**
 * The tests of intentions, identity, failover and rotation also run over the mesh inside an app (test/support/sidecars.ts). In a deep run, every
 * test of sidecars does, except h2spec, which can only dial ports.
 */
export function slowTests({ deep = false } = {}) {
  const alsoInProcess = deep
    ? /dist\/test\/proxy\/(?!http2\/h2spec\.)/
    : /dist\/test\/proxy\/(?:calls|control\/control|http2\/inbound|identity\/attacks|inbound\/authorization|outbound\/chain)\.test/
  const startsSidecars = /support\/(?:sidecars|backends|scenes\/(?:proxy|chain|protocol)-scene)\.js|\.\/scene\.js/
  const again = testFiles().filter(file => alsoInProcess.test(file) && startsSidecars.test(read(file)))
  return [...listedFiles('test/slow.txt'), ...again.map(file => `${file}@in-process`)]
}

export const testsWithLatencyTargets = () => testFiles().filter(file => /support\/(?:speed|paced-traffic)\.js/.test(read(file)))
