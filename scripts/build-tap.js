// Bundles tap into dist/test/node_modules, where the tests find it first. Each test file is a process, and loads the bundle in a third of the time
// that tap's hundreds of modules take.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { build } from 'esbuild'

const allOf = from => `export * from '${from}'\nexport { default } from '${from}'\n`

export async function buildTap(root) {
  const modules = join(root, 'dist', 'test', 'node_modules')
  await build({
    stdin: { contents: allOf('tap'), resolveDir: root },
    // tap knows its own lines in a stack by this folder.
    outfile: join(modules, '@tapjs', 'bundle', 'index.mjs'),
    bundle: true,
    platform: 'node',
    format: 'esm',
    alias: { 'async-hook-domain': join(import.meta.dirname, 'runner', 'tap-domain.js') },
    banner: { js: "import { createRequire as requireFrom } from 'node:module'\nconst require = requireFrom(import.meta.url)" },
    logLevel: 'warning',
  })
  mkdirSync(join(modules, 'tap'), { recursive: true })
  writeFileSync(join(modules, 'tap', 'package.json'), JSON.stringify({ name: 'tap', exports: './index.mjs' }))
  // The programs that a test starts must load as they do for users, without the test's compile cache (runner/test-job.js).
  writeFileSync(join(modules, 'tap', 'index.mjs'), `${allOf('../@tapjs/bundle/index.mjs')}delete process.env.NODE_COMPILE_CACHE\n`)
}
