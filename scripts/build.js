// Builds src, test, bench, certs and examples into dist/ with tsc, deletes outputs without a source, so that deleted tests do not run, and bundles the program
// dist/bin/isthmus.js. --package builds only what the package
// contains. The web UI has types of its own, those of a browser, and goes to dist/bin/ui.
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { fileURLToPath } from 'node:url'
import { buildEnvoyApi } from './build-envoy-api.js'
import { buildInProcess } from './build-in-process.js'
import { buildProgram } from './build-program.js'
import { buildTap } from './build-tap.js'
import { buildUi } from './build-ui.js'
import { warmUp } from './warm-up.js'

const root = dirname(dirname(fileURLToPath(import.meta.url)))
const dist = join(root, 'dist')
const bin = join(dist, 'bin')

function prune(folder) {
  for (const entry of readdirSync(folder, { withFileTypes: true })) {
    const path = join(folder, entry.name)
    if (entry.isDirectory()) prune(path)
    else if (/\.(?:d\.ts|js|js\.map)$/.test(entry.name)) {
      const source = join(root, relative(dist, path)).replace(/\.(?:d\.ts|js|js\.map)$/, '.ts')
      if (!existsSync(source)) rmSync(path)
    }
  }
}

const isPackage = process.argv.includes('--package')
const project = isPackage ? 'tsconfig.package.json' : 'tsconfig.json'
const compiler = join(root, 'node_modules', 'typescript', 'bin', 'tsc')
for (const each of [project, join('src', 'ui')]) {
  const tsc = spawnSync(process.execPath, [compiler, '-p', each], { cwd: root, stdio: 'inherit' })
  if (tsc.status !== 0) process.exit(tsc.status ?? 1)
}
const ui = await buildUi(root)
prune(dist)
buildEnvoyApi(dist)
rmSync(bin, { recursive: true, force: true })
mkdirSync(join(bin, 'ui'), { recursive: true })
for (const [name, contents] of ui) writeFileSync(join(bin, 'ui', name), contents)
await Promise.all([buildProgram(dist), buildInProcess(dist), ...(isPackage ? [] : [buildTap(root)])])
await warmUp(dist)
