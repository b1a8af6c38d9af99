// Makes the packages run on glibc 2.28, as on RHEL 8. lmdb's prebuilt native module needs 2.34.
import assert from 'node:assert/strict'
import { cpSync, existsSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { root, run } from './checkout.js'
import { toolchainTarget } from './inputs.js'

/** The libraries besides glibc that a host must have, with their Debian packages. The .deb and the .rpm depend on them. */
export const systemLibraries = { 'libatomic.so.1': 'libatomic1', 'libgcc_s.so.1': 'libgcc-s1 | libgcc1', 'libstdc++.so.6': 'libstdc++6' }

const isOfGlibc = library => /^(?:ld-linux|lib(?:c|dl|m|pthread|rt)\.so)/.test(library)

/** Builds lmdb with npm's own node-gyp, and returns the path of the native module. */
export function compileLmdb(toolchain, nodePrefix, work) {
  for (const name of ['lmdb', 'node-addon-api'])
    cpSync(join(root, 'node_modules', name), join(work, 'node_modules', name), { recursive: true })
  const cwd = join(work, 'node_modules/lmdb')
  const env = {
    CC: join(toolchain, 'bin', `${toolchainTarget}-gcc`),
    CXX: join(toolchain, 'bin', `${toolchainTarget}-g++`),
    // The compiler's own specs would add its directory to the library search path of each host.
    LDFLAGS: `-s -static-libstdc++ -static-libgcc -Wl,--exclude-libs,ALL -specs=${join(work, 'specs')}`,
    // The prebuilt module also uses only Node-API.
    ENABLE_V8_FUNCTIONS: 'false',
    NODE_PREFIX: nodePrefix,
  }
  writeFileSync(join(work, 'specs'), run(env.CC, ['-dumpspecs']))
  run('npm', ['exec', '--call', 'node-gyp rebuild --jobs max --nodedir "$NODE_PREFIX"'], { cwd, env })
  return join(cwd, 'build/Release/lmdb.node')
}

/**
 * Throws if a binary needs a library that the packages neither contain nor depend on, or a newer one than RHEL 8 has, or if a native module
 * searches a directory of this machine.
 */
export function verifyPortable(directory) {
  const isBundled = library => existsSync(join(directory, 'runtime/lib', library))
  const newest = { GLIBC: '2.28', ...(isBundled('libstdc++.so.6') ? {} : { GLIBCXX: '3.4.25', CXXABI: '1.3.11' }) }
  for (const file of readdirSync(directory, { recursive: true, encoding: 'utf8' }).filter(name =>
    /\.node$|^runtime\/(?:bin|lib)\//.test(name),
  )) {
    const headers = run('readelf', ['--dynamic', '--version-info', join(directory, file)])
    for (const [, library] of headers.matchAll(/\(NEEDED\).*\[(.+)\]/g)) {
      const isProvided = isOfGlibc(library) || isBundled(library) || library in systemLibraries
      assert.ok(isProvided, `${file} needs ${library}. Add it to systemLibraries in scripts/release/glibc.js, and to docs/install.md`)
    }
    for (const [, library, version] of headers.matchAll(/Name: ([A-Z]+)_([\d.]+) +Flags/g)) {
      const isTooNew = library in newest && version.localeCompare(newest[library], 'en', { numeric: true }) > 0
      assert.ok(!isTooNew, `${file} needs ${library} ${version}. Use a runtime and a toolchain for ${library} ${newest[library]}`)
    }
    const searched = /PATH\).*[[:](\/[^\]:]*)/.exec(headers)?.[1]
    assert.ok(!(searched && file.endsWith('.node')), `${file} would load libraries from ${searched}. Link it without -rpath`)
  }
}
