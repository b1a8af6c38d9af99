// Stores how long each test file takes, and orders the files by that. Timings never fail a test: a missing or outdated entry only changes when
// a file starts. Run as a program (`npm run timings`), it copies the measured times to the committed list.
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'

const repository = resolve(import.meta.dirname, '../..')
const [measuredFile, committedFile] = ['dist/timings.txt', 'test/timings.txt']
const heading = '# Seconds of each test file: elapsed, and CPU. The longest files start first. `npm run timings` writes this list.\n'
/** A file without an entry starts after the long files, and is not among the first to fill idle time. */
const assumedS = 10

const sourceOf = name => name.replace(/^dist\//, '').replace(/\.js(?=@|$)/, '.ts')

/** Returns `[elapsedS, cpuS]` by the name of the test's source. Lines in another format are ignored. */
function read(path) {
  const lines = existsSync(path) ? readFileSync(path, 'utf8').matchAll(/^(test\/\S+) ([\d.]+) ([\d.]+)$/gm) : []
  return new Map(Iterator.from(lines).map(([, name, ...seconds]) => [name, seconds.map(Number)]))
}

/** Adds or replaces entries, and drops those of deleted tests. */
function update(root, file, entries) {
  const all = new Map([...read(join(root, file)), ...entries])
  const names = [...all.keys()].filter(name => existsSync(join(root, name.split('@')[0]))).sort((a, b) => (a < b ? -1 : 1))
  writeFileSync(join(root, file), heading + names.map(name => `${name} ${all.get(name).join(' ')}\n`).join(''))
}

/** Orders tests for pool.js. Elapsed time decides, because a file that mostly waits occupies its lane as long as a busy one. */
export function longestFirst(names, root = repository) {
  const timings = read(join(root, committedFile))
  const elapsedS = name => timings.get(sourceOf(name))?.[0] ?? assumedS
  return names.toSorted((a, b) => elapsedS(b) - elapsedS(a))
}

/** Stores the times of the files that passed. A failed file may have ended early, or waited for a timeout. */
export function recordTimings(results, root = repository) {
  const passed = results.filter(({ name, fail }) => name.startsWith('dist/test/') && fail === 0)
  const entries = passed.map(({ name, elapsedS, cpuS }) => [sourceOf(name), [elapsedS.toFixed(2), cpuS.toFixed(2)]])
  update(root, measuredFile, entries)
}

/** Copies the measured times with two significant digits, and returns their number. Files that were not measured keep their entries. */
export function publishTimings(root = repository) {
  const rounded = seconds => Number(seconds.toPrecision(seconds < 1 ? 1 : 2))
  const entries = [...read(join(root, measuredFile))].map(([name, seconds]) => [name, seconds.map(rounded)])
  if (entries.length > 0) update(root, committedFile, entries)
  return entries.length
}

if (import.meta.main) {
  const count = publishTimings()
  if (count > 0) console.log(`Wrote the times of ${count} files to ${committedFile}. Commit it.`)
  else console.error(`${measuredFile} has no times. Run .ci/run or npm test first.`)
  process.exitCode = count > 0 ? 0 : 1
}
