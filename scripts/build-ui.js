// Bundles the web UI. Returns its files by name, compressed as the agent sends them. All names but index.html and licenses.txt contain a hash of the content.
import { readFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { build } from 'esbuild'
import { recordPackages } from './bundling.js'

const bundled = ['preact', '@dagrejs/dagre', '@dagrejs/graphlib', '@fontsource-variable/inter']

export async function buildUi(root) {
  const source = join(root, 'src', 'ui')
  const { outputFiles } = await build({
    write: false,
    entryPoints: ['main.tsx', 'live/worker.ts', 'styles/main.css', 'icon.svg'].map(name => join(source, name)),
    outdir: join(root, 'dist', 'bin', 'ui'),
    entryNames: '[name]-[hash]',
    loader: { '.svg': 'copy', '.woff2': 'file' },
    bundle: true,
    plugins: [recordPackages],
    minify: true,
    target: ['chrome123', 'firefox128', 'safari17.5'],
    logLevel: 'warning',
  })
  const files = new Map(outputFiles.map(({ path, contents }) => [basename(path), contents]))
  let page = readFileSync(join(source, 'index.html'), 'utf8')
  for (const name of files.keys()) page = page.replace(`%${name.replace(/-\w+\./, '.')}%`, name)
  files.set('index.html', page)
  files.set(
    'licenses.txt',
    bundled.map(name => `${name}\n\n${readFileSync(join(root, 'node_modules', name, 'LICENSE'), 'utf8')}`).join('\n\n'),
  )
  return new Map([...files].map(([name, contents]) => [`${name}.gz`, gzipSync(contents, { level: 9 })]))
}
