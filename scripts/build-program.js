// Bundles the program: dist/bin/isthmus.js (src/cli/launcher.ts) and the bundles of src/cli/main.ts in dist/bin/program that it chooses from.
// They are CommonJS, one file each, because the code cache (cli/code-cache.ts) is for scripts.
import { isAscii } from 'node:buffer'
import { spawnSync } from 'node:child_process'
import { chmodSync, existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join, relative, resolve, sep } from 'node:path'
import { build } from 'esbuild'
import { bundling } from './bundling.js'

const agent = ['agent/agent.js', 'cli/commands/cluster/agent/offline-snapshot.js']
const dev = [
  'cli/commands/dev/clusters.js',
  'cli/commands/dev/walkthrough.js',
  'cli/commands/dev/servers.js',
  'cli/commands/dev/servers-story.js',
]
const proxies = ['proxy/sidecar.js', 'proxy/mesh-gateway.js', 'proxy/edge-gateway.js', 'proxy/terminating-gateway.js']
const kubernetes = ['kubernetes/control-plane.js', 'kubernetes/pod/pod-proxy.js']
const otherCommands = own => (importer, path) => importer === 'cli/commands.js' && !own.includes(path)
/** Whether a bundle leaves out a module that is imported on demand. A process keeps the whole text of its bundle in memory. */
const leavesOut = {
  agent: () => false,
  server: otherCommands(['cli/commands/cluster/agent/agent.js']),
  proxy: otherCommands([
    'cli/commands/proxies/sidecar.js',
    'cli/commands/proxies/gateway.js',
    'cli/commands/proxies/run.js',
    'cli/commands/kubernetes/pod-proxy.js',
  ]),
  // Scripts run these commands most often, and a small bundle saves a tenth of their time.
  catalog: otherCommands([
    'cli/commands/catalog/catalog.js',
    'cli/commands/catalog/config/config.js',
    'cli/commands/catalog/kv/kv.js',
    'cli/commands/access/intention/intention.js',
    'cli/commands/cluster/members.js',
    'cli/commands/peering/peering.js',
  ]),
  commands: (_, path) => [...agent, ...dev, ...proxies, ...kubernetes].includes(path),
  supervisor: () => false,
}

const entryOf = bundle => (bundle === 'supervisor' ? 'cli/commands/up/supervisor-main.js' : 'cli/main.js')

/** Makes the file a function (`Bundle` in src/cli/code-cache.ts). Wrapping it at each start would copy its text. */
const opening = `(typeof module === 'object' ? module : {}).exports = (function (require, __filename) {
'use strict'
const bundleUrl = require('node:url').pathToFileURL(__filename).href;`

function leaveOut(source, isLeftOut) {
  const inSource = path => relative(source, path).replaceAll(sep, '/')
  return {
    name: 'leave-out',
    setup(build) {
      build.onResolve({ filter: /^\..*\.js$/ }, ({ path, importer, resolveDir, kind }) =>
        kind === 'dynamic-import' && isLeftOut(inSource(importer), inSource(resolve(resolveDir, path))) ? { external: true } : undefined,
      )
    },
  }
}

/** lmdb's JavaScript is bundled, and finds its native module from the place of the installed package. The two must match, so package.json pins the version. */
const installedLmdb = {
  name: 'installed-lmdb',
  setup(build) {
    build.onLoad({ filter: /[\\/]node_modules[\\/]lmdb[\\/]native\.js$/ }, ({ path }) => ({
      contents:
        readFileSync(path, 'utf8').replace('fileURLToPath(import.meta.url)', "createRequire(import.meta.url).resolve('lmdb')") +
        "\nimport { createRequire } from 'node:module'",
    }))
  },
}

/** Returns '' without git, and for a copy of the sources that is not a checkout, even if it lies within another repository. */
export function commitOf(root) {
  if (!existsSync(join(root, '.git'))) return ''
  const git = spawnSync('git', ['describe', '--always', '--dirty', '--abbrev=8', '--exclude=*'], { cwd: root, encoding: 'utf8' })
  return git.status === 0 ? git.stdout.trim() : ''
}

export async function buildProgram(dist, commit) {
  const source = join(dist, 'src')
  const bin = join(dist, 'bin')
  const bundles = Object.entries(leavesOut).map(async ([name, isLeftOut]) => {
    const outfile = join(bin, 'program', `${name}.cjs`)
    await build({
      ...bundling,
      entryPoints: [join(source, entryOf(name))],
      outfile,
      format: 'cjs',
      plugins: [...bundling.plugins, leaveOut(source, isLeftOut), installedLmdb],
      // A script from a code cache cannot import: import() becomes require().
      supported: { 'dynamic-import': false },
      define: {
        'import.meta.url': 'bundleUrl',
        // lmdb imports msgpackr, which would load a native module of its own. The store has only bytes.
        'process.env.MSGPACKR_NATIVE_ACCELERATION_DISABLED': '"true"',
        ISTHMUS_COMMIT: JSON.stringify(commit),
      },
      banner: { js: opening },
      footer: { js: '})' },
    })
    // esbuild escapes other characters in strings, but not in regular expressions.
    if (!isAscii(readFileSync(outfile))) throw new Error(`${relative(dist, outfile)} is not ASCII: write \\uXXXX in regular expressions`)
  })
  const launcher = build({
    ...bundling,
    entryPoints: [join(source, 'cli', 'launcher.js')],
    outfile: join(bin, 'isthmus.js'),
    // An old Node must be able to parse the file, to be told that it is too old.
    target: 'node12',
    ignoreAnnotations: true,
    format: 'cjs',
    define: { 'import.meta.dirname': '__dirname', 'import.meta.filename': '__filename' },
  })
  // The worker thread of `isthmus load` needs a file of its own.
  const thread = build({
    ...bundling,
    entryPoints: [join(source, 'cli', 'commands', 'diagnostics', 'load', 'arrivals-thread.js')],
    outdir: join(bin, 'program'),
    format: 'cjs',
    logOverride: { 'empty-import-meta': 'silent' },
  })
  await Promise.all([...bundles, launcher, thread])
  // Starting Node's loader of ES modules takes longer than most commands.
  writeFileSync(join(bin, 'package.json'), '{ "type": "commonjs" }\n')
  chmodSync(join(bin, 'isthmus.js'), 0o755)
}
