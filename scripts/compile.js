// Compiles the changed TypeScript files to dist/ with esbuild, without checking types, and deletes outputs whose source is gone.
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { basename, dirname, join, relative } from 'node:path'
import { transform, version } from 'esbuild'

export const sourceFolders = ['src', 'test', 'bench', 'certs', 'examples']
const isSource = path => path.endsWith('.ts') && !/^(?:src.ui|test.golden)[\\/]|node_modules/.test(path)
const outputSuffix = /\.(?:d\.ts|js|js\.map)$/
/** A test that also runs from source names a child process's module with `new URL`. esbuild prints all these names in double quotes. */
const relativeImport = /((?:\bfrom |\bimport[ (]|\bnew URL\()"\.[^"]*)\.ts"/g

async function compileFile(source, output) {
  const { code, map } = await transform(readFileSync(source), {
    loader: 'ts',
    target: 'node26',
    sourcemap: 'external',
    sourcesContent: false,
    sourcefile: relative(dirname(output), source),
    tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true } },
  }).catch(error => {
    // esbuild names the source as the source map does, relative to the output.
    console.error(error.message.replaceAll(relative(dirname(output), source), relative('.', source)))
    process.exit(1)
  })
  mkdirSync(dirname(output), { recursive: true })
  writeFileSync(`${output}.map`, map)
  writeFileSync(output, `${code.replace(relativeImport, '$1.js"')}//# sourceMappingURL=${basename(output)}.map\n`)
}

export async function compile(root, folders = sourceFolders) {
  const dist = join(root, 'dist')
  const filesIn = base =>
    folders.flatMap(top =>
      existsSync(join(base, top)) ? readdirSync(join(base, top), { recursive: true }).map(name => join(top, name)) : [],
    )
  const [sources, outputs] = [new Set(filesIn(root).filter(isSource)), new Set(filesIn(dist))]
  for (const path of outputs) if (outputSuffix.test(path) && !sources.has(path.replace(outputSuffix, '.ts'))) rmSync(join(dist, path))

  const stampFile = join(dist, '.compiled.json')
  const stamps = existsSync(stampFile) ? JSON.parse(readFileSync(stampFile, 'utf8')) : {}
  const compiler = `${version} ${statSync(import.meta.filename).ctimeMs}`
  const jobs = [...sources].map(async path => {
    const [output, stamp] = [path.replace(/\.ts$/, '.js'), `${compiler} ${statSync(join(root, path)).ctimeMs}`]
    if (stamps[path] !== stamp || !outputs.has(output)) await compileFile(join(root, path), join(dist, output))
    stamps[path] = stamp
  })
  await Promise.all(jobs)
  writeFileSync(stampFile, JSON.stringify(stamps))
}
