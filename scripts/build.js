// Builds dist/: esbuild compiles and bundles, while tsc checks the package's types and writes its declarations. The web UI has the types of a browser, and goes to
// dist/bin/ui. --package builds only what the package contains; --no-types skips tsc. Stages whose inputs have not changed are skipped.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { buildApiSchemas } from './build-api-schemas.js'
import { buildEnvoyApi } from './build-envoy-api.js'
import { buildInProcess } from './build-in-process.js'
import { buildLicenses } from './build-licenses.js'
import { buildProgram, commitOf } from './build-program.js'
import { buildStage } from './build-stage.js'
import { buildTap } from './build-tap.js'
import { buildUi } from './build-ui.js'
import { compile, sourceFolders } from './compile.js'
import { reachableFrom } from './import-graph.js'
import { warmUp } from './warm-up.js'

const root = dirname(import.meta.dirname)
const dist = join(root, 'dist')
const bin = join(dist, 'bin')
const isPackage = process.argv.includes('--package')
const commit = commitOf(root)
const packageFolders = ['src', 'certs']
const builtFolders = isPackage ? packageFolders : sourceFolders

async function checkTypes() {
  const compiler = join(root, 'node_modules', 'typescript', 'bin', 'tsc')
  const failed = []
  for (const project of ['tsconfig.package.json', join('src', 'ui')]) {
    const [code] = await once(spawn(process.execPath, [compiler, '-p', project], { cwd: root, stdio: 'inherit' }), 'exit')
    if (code !== 0) failed.push(project)
  }
  if (failed.length > 0) throw new Error(`the type check of ${failed.join(' and ')} failed`)
  ignoreInternalTypes()
}

/**
 * Keeps declarations that no entry point reaches out of the package. Deleting them would break incremental builds. Each folder gets its own list,
 * because npm matches every file against all lines above it.
 */
function ignoreInternalTypes() {
  const { exports } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  const used = reachableFrom(Object.values(exports).flatMap(({ types }) => (types ? join(root, types) : [])))
  const source = join(dist, 'src')
  const declarations = readdirSync(source, { recursive: true }).filter(name => name.endsWith('.d.ts'))
  for (const folder of new Set(declarations.map(name => dirname(join(source, name))))) {
    const unused = readdirSync(folder).filter(name => name.endsWith('.d.ts') && !used.has(join(folder, name)))
    writeFileSync(join(folder, '.npmignore'), unused.map(name => `/${name}\n`).join(''))
  }
}

async function bundleProgram() {
  await compile(root, packageFolders)
  const ui = await buildUi(root)
  buildEnvoyApi(dist)
  rmSync(bin, { recursive: true, force: true })
  mkdirSync(join(bin, 'ui'), { recursive: true })
  for (const [name, contents] of ui) writeFileSync(join(bin, 'ui', name), contents)
  await Promise.all([buildProgram(dist, commit), buildInProcess(dist)])
  buildApiSchemas(root, join(bin, 'api-schemas.json'))
  buildLicenses(root)
  await warmUp(dist)
}

const program = {
  name: 'program',
  progress: 'Building isthmus',
  inputs: packageFolders,
  outputs: ['dist/bin/isthmus.js', 'dist/bin/program', 'dist/envoy'],
  key: commit,
}
const tests = { name: 'tests', progress: 'Compiling the tests', inputs: sourceFolders, outputs: ['dist/test/node_modules'] }
const types = {
  name: 'types',
  progress: 'Checking the types',
  inputs: [...packageFolders, 'tsconfig.json', 'tsconfig.package.json'],
  outputs: ['dist/src/index.d.ts'],
}

async function buildCode() {
  await buildStage(root, program, bundleProgram)
  if (!isPackage) await buildStage(root, tests, () => Promise.all([compile(root), buildTap(root)]))
  // This restores compiled files that were deleted. A missing test would otherwise go unnoticed.
  await compile(root, builtFolders)
}

async function buildTypes() {
  if (process.argv.includes('--no-types')) return
  // A type error must not interrupt the bundling.
  await buildStage(root, types, checkTypes).catch(error => {
    console.error(error.message)
    process.exitCode = 1
  })
}

await Promise.all([buildCode(), buildTypes()]).catch(error => {
  // esbuild has printed its own errors.
  console.error(error.errors ? 'the build failed; npm run types names the lines of the sources' : error)
  process.exitCode = 1
})
