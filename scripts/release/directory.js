// Assembles the directory that the archive, the .deb and the .rpm all contain. No path has a version in it, because a changed start command
// would turn the hot restart of an upgrade into an ordinary restart.
import { cpSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import { externalPackages } from '../bundling.js'
import { root, run } from './checkout.js'
import { copyRuntime } from './runtime.js'
import { runtimeComponents, sbomOf } from './sbom.js'

const lmdbPackage = `node_modules/@lmdb/lmdb-linux-${process.arch}`
const koffiPackage = `node_modules/@koromix/koffi-linux-${process.arch}`
const lmdbFile = `${lmdbPackage}/node.napi.glibc.node`

const copied = [
  'package.json',
  'LICENSE',
  'dist/bin',
  'dist/envoy',
  ...externalPackages.map(name => `node_modules/${name}`),
  koffiPackage,
  lmdbPackage,
  // The bundle resolves `lmdb` to find the native module.
  'node_modules/lmdb/package.json',
  'node_modules/lmdb/dist/index.cjs',
]
const unused = [
  /^dist\/bin\/program\/cache$/,
  /\.(?:map|cc|hh|inc|npmignore|gitattributes)$/,
  /^node_modules\/koffi\/(?:doc|vendor|lib|cnoke\.cjs|.*\/abi)$/,
  /musl|\.abi\d+\./,
]

function writeCompletions(directory) {
  const script = shell => run(join(directory, 'bin/isthmus'), ['completion', shell], { env: { NODE_DISABLE_COMPILE_CACHE: '1' } })
  mkdirSync(join(directory, 'completions'))
  writeFileSync(join(directory, 'completions/isthmus.bash'), script('bash'))
  // zsh loads this file at the first Tab, so the last line must complete that word.
  writeFileSync(join(directory, 'completions/_isthmus'), `#compdef isthmus\n${script('zsh')}_bash_complete -o default -F _isthmus\n`)
}

/** `lmdb` is the path of a native module that replaces the prebuilt one. */
export async function assemble(directory, { nodePrefix, lmdb, isTestBuild }) {
  const filter = path => !unused.some(pattern => pattern.test(relative(root, path)))
  for (const path of copied) cpSync(join(root, path), join(directory, path), { recursive: true, filter })
  if (lmdb) cpSync(lmdb, join(directory, lmdbFile))
  cpSync(join(import.meta.dirname, 'isthmus.sh'), join(directory, 'bin/isthmus'))
  const condaPackages = copyRuntime(nodePrefix, join(directory, 'runtime'))
  const runtime = runtimeComponents(join(directory, 'runtime/bin/node'), condaPackages)
  writeFileSync(join(directory, 'dist/bin/sbom.cdx.json'), await sbomOf([lmdbPackage, koffiPackage], runtime))
  for (const name of ['sbom.cdx.json', 'THIRD-PARTY-LICENSES.txt']) symlinkSync(`dist/bin/${name}`, join(directory, name))
  if (isTestBuild) writeFileSync(join(directory, 'TEST-BUILD'), 'This is a test build of isthmus. Do not use it in production.\n')
  writeCompletions(directory)
  run('chmod', ['-R', 'u+w,go=rX,g-s', directory])
  run('find', [directory, '-type', 'f', '(', '-name', '*.node', '-o', '-name', '*.so*', ')', '-exec', 'chmod', 'a-x', '{}', '+'])
}
