// Bundles the modules of src that tests import, with their packages. Each test file is a process, and Node takes a second to load the agent's
// modules one by one. In the bundle, which has a code cache, a module still runs only when it is first imported.
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join, resolve, sep } from 'node:path'
import { pathToFileURL } from 'node:url'
import { build } from 'esbuild'
import { buildStage } from '../build-stage.js'
import { importsOf, reachableFrom } from '../import-graph.js'
import { testFiles } from '../test-files.js'

const root = resolve(import.meta.dirname, '../..')
const dist = join(root, 'dist')
const { dependencies } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))

/** Fewer modules load faster than the bundle and its hook. */
const minModules = 120
const isSource = path => path.startsWith(join(dist, 'src') + sep)

/** Paths in dist/src, and names of the packages that the tests must share with it. */
function importsOfTests(tests) {
  const files = [...reachableFrom(tests.map(test => join(root, test)))].filter(file => !isSource(file))
  return [...new Set(files.flatMap(importsOf))].filter(name => isSource(name) || Object.hasOwn(dependencies, name))
}

/** Modules find files and native code relative to their own location. */
const originalUrls = {
  name: 'original-urls',
  setup(build) {
    build.onLoad({ filter: /[\\/](?:dist[\\/]src|node_modules[\\/]lmdb)[\\/].*\.js$/ }, ({ path }) => ({
      contents: readFileSync(path, 'utf8').replaceAll('import.meta.url', JSON.stringify(pathToFileURL(path))),
    }))
  },
}

async function bundleFor(heavy) {
  const keyOf = name => (name.startsWith(dist) ? pathToFileURL(name) : name)
  const loaders = importsOfTests(heavy).map(name => `${JSON.stringify(keyOf(name))}: () => import(${JSON.stringify(name)})`)
  await build({
    stdin: { contents: `globalThis.bundledModules = { ${loaders.join(',\n')} }`, resolveDir: root },
    outfile: join(dist, 'test-bundle', 'modules.cjs'),
    bundle: true,
    platform: 'node',
    plugins: [originalUrls],
    // As in build-program.js.
    supported: { 'dynamic-import': false },
    define: { 'process.env.MSGPACKR_NATIVE_ACCELERATION_DISABLED': '"true"' },
    banner: { js: "(typeof module === 'object' ? module : {}).exports = (function (require, __filename) {\n'use strict'" },
    footer: { js: '})' },
    logLevel: 'warning',
  })
  execFileSync(process.execPath, [join(import.meta.dirname, 'run.js')], { stdio: 'inherit' })
}

/** Returns the test files that should be started by run.js. */
export async function buildTestBundle() {
  const heavy = testFiles().filter(test => reachableFrom([join(root, test)]).size >= minModules)
  const inputs = ['dist/src', 'dist/test', 'dist/bench']
  const stage = { name: 'test-bundle', progress: 'Bundling src for the tests', inputs, outputs: ['dist/test-bundle/exports.json'] }
  await buildStage(root, stage, () => bundleFor(heavy))
  return new Set(heavy)
}
