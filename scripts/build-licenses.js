// Writes the license texts of the packages that the program contains or loads to dist/bin, and their list for scripts/release/sbom.js.
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { bundledPackages, externalPackages } from './bundling.js'

/** esbuild does not see these packages: they are compiled into dist/envoy, lmdb's native module and dagre. */
const compiledIn = ['@grpc/grpc-js-xds', 'node-addon-api', '@dagrejs/graphlib']

const read = (...path) => readFileSync(join(...path), 'utf8').trim()

/** Returns the texts that are not in a package's own license file. */
function furtherTexts(name, directory, apacheLicense) {
  switch (name) {
    case '@bufbuild/protobuf':
      return [apacheLicense, ...['wire/varint.js', 'index.js'].map(file => /^(?:\/\/.*\n)+/.exec(read(directory, 'dist/esm', file))[0])]
    case '@grpc/grpc-js-xds':
      return ['Only its API definitions are included: see dist/envoy/NOTICE.', apacheLicense]
    case 'lmdb':
      return ['lmdb/libraries/liblmdb/COPYRIGHT', 'lmdb/libraries/liblmdb/LICENSE', 'lz4/lib/LICENSE'].map(file =>
        read(directory, 'dependencies', file),
      )
    case 'koffi':
      return ['node-addon-api/LICENSE.md', 'node-api-headers/LICENSE'].map(file => read(directory, 'vendor', file))
    default:
      return []
  }
}

/** Call this after all bundles are built. */
export function buildLicenses(root) {
  // koffi is optional, so it may be missing.
  const others = [...externalPackages, ...compiledIn].map(name => join(root, 'node_modules', name)).filter(existsSync)
  const apacheLicense = read(root, 'LICENSE').replace(/(?<=END OF TERMS AND CONDITIONS).*/s, '')
  const sections = new Map()
  for (const directory of [...bundledPackages, ...others].toSorted((a, b) => a.localeCompare(b, 'en'))) {
    const { name, version, license = 'see the text' } = JSON.parse(read(directory, 'package.json'))
    const files = readdirSync(directory).filter(file => /^(?:licen[cs]e|copying|notice)/i.test(file))
    const texts = [...files.map(file => read(directory, file)), ...furtherTexts(name, directory, apacheLicense)]
    if (texts.length === 0) throw new Error(`${name} has no license file. Add its text to furtherTexts in scripts/build-licenses.js`)
    sections.set(`${name}@${version}`, [`==== ${name}@${version}: ${license}`, ...texts, ''].join('\n\n'))
  }
  writeFileSync(join(root, 'dist/bin/THIRD-PARTY-LICENSES.txt'), [...sections.values()].join(''))
  writeFileSync(join(root, 'dist/bin/third-party.json'), JSON.stringify([...sections.keys()], undefined, 2))
}
