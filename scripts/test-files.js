// Names the test files of each suite, as paths under dist.
import { readdirSync, readFileSync } from 'node:fs'
import { dirname, join, relative, resolve } from 'node:path'

const root = dirname(import.meta.dirname)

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

/** Those that test/slow.txt names. */
export function slowFiles() {
  const [all, slow] = [testFiles(), new Set()]
  for (const line of readFileSync(join(root, 'test', 'slow.txt'), 'utf8').match(/^[^#\s]+/gm)) {
    const path = line.replace(/^!/, '')
    const named = all.filter(file => file.startsWith(compiledTest(join(root, path)) + (path.endsWith('/') ? '/' : '')))
    if (named.length === 0) throw new Error(`test/slow.txt names ${path}, which has no test; correct or remove that line`)
    for (const file of named) slow[line === path ? 'add' : 'delete'](file)
  }
  return slow
}
