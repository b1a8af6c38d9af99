// After each change of a source file, runs the given unit tests and then checks the types: `npm run watch -- test/lib/text/hcl.test.ts`. Without a test, it builds.
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { watch } from 'node:fs'
import { dirname, join } from 'node:path'
import { sourceFolders } from './compile.js'

const root = dirname(import.meta.dirname)
const options = { cwd: root, stdio: 'inherit' }
const tests = process.argv.slice(2)
const afterwards = tests.length > 0 ? join('node_modules', 'typescript', 'bin', 'tsc') : join('scripts', 'build.js')
let [changes, isBuilding] = [0, false]

async function build() {
  changes += 1
  if (tests.length > 0) spawnSync(process.execPath, [join('scripts', 'unit-tests.js'), ...tests], options)
  if (isBuilding) return
  isBuilding = true
  for (let built = 0; built !== changes;) {
    built = changes
    const [code] = await once(spawn(process.execPath, [afterwards], options), 'exit')
    console.log(`the build ${code === 0 ? 'has no errors' : 'FAILED'}; waiting for a change`)
  }
  isBuilding = false
}

/** Delay, because editors write several files at once. */
const settleMs = 100
let timer
for (const folder of sourceFolders) {
  watch(join(root, folder), { recursive: true }, (_, name) => {
    if (!/\.(?:tsx?|css|html)$/.test(name ?? '')) return
    clearTimeout(timer)
    timer = setTimeout(() => void build(), settleMs)
  })
}
await build()
