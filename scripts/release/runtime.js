// Verifies the Node that a package will contain, and copies it with its libraries and license texts.
import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, realpathSync, statSync } from 'node:fs'
import { basename, join } from 'node:path'
import { readJson, root, run } from './checkout.js'

const pinFile = 'scripts/release/node.sha256'

/** Returns true for an official archive, and false for a directory with any Node. Throws for anything else. */
export function verifyRuntime(path, pins = readFileSync(join(root, pinFile), 'utf8')) {
  if (existsSync(join(path, 'bin/node'))) return false
  assert.ok(existsSync(path) && statSync(path).isFile(), `${path} is no runtime. Name a Node archive, or a directory with bin/node`)
  const name = basename(path)
  const [, pinned] = [...pins.matchAll(/^([\da-f]{64}) +(\S+)/gm)].find(match => match[2] === name) ?? []
  assert.ok(pinned, `${pinFile} does not list ${name}. Add its official checksum, or unpack it and name the directory for a test build`)
  const actual = createHash('sha256').update(readFileSync(path)).digest('hex')
  assert.ok(actual === pinned, `${name} has the checksum ${actual}, but ${pinFile} expects ${pinned}. Download it again`)
  assert.ok(name.includes(`-linux-${process.arch}.`), `${name} is for another machine. Use the archive for linux-${process.arch}`)
  return true
}

/** Returns the directory that has bin/node as `prefix`. An archive is unpacked in `work`. */
export function openRuntime(path, work) {
  if (!verifyRuntime(path)) return { prefix: path, isOfficial: false }
  const prefix = join(work, 'node')
  mkdirSync(prefix)
  run('tar', ['-xf', path, '-C', prefix, '--strip-components=1'])
  return { prefix, isOfficial: true }
}

/** Throws for a Node that only a test build may contain. The checkout must be built. */
export async function refuseCrashingNode(version) {
  const { crashesOnCurves, nodeToInstall } = await import('../../dist/src/lib/tls/crashing-nodes.js')
  assert.ok(
    !crashesOnCurves(version),
    `Node ${version} crashes on brainpool certificates. Use ${nodeToInstall}, or unpack the archive and name the directory for a test build`,
  )
}

/** Returns bin/node and the libraries that it loads from the prefix. An official Node has no such library. */
function runtimeFiles(prefix) {
  const files = new Set(['bin/node'])
  for (const file of files) {
    for (const [, name] of run('readelf', ['--dynamic', join(prefix, file)]).matchAll(/\(NEEDED\).*\[(.+)\]/g)) {
      if (existsSync(join(prefix, 'lib', name))) files.add(`lib/${name}`)
    }
  }
  return [...files]
}

function condaPackagesOf(prefix, files) {
  const folder = join(prefix, 'conda-meta')
  const records = existsSync(folder) ? readdirSync(folder).filter(name => name.endsWith('.json')) : []
  return records.map(name => readJson(folder, name)).filter(record => files.some(file => record.files.includes(file)))
}

/** Returns the conda packages that the files come from, if any. */
export function copyRuntime(prefix, target) {
  const files = runtimeFiles(prefix)
  for (const file of files) {
    cpSync(realpathSync(join(prefix, file)), join(target, file))
    if (/libstdc|libgcc/.test(file)) run('strip', ['--strip-debug', join(target, file)])
  }
  const copyLicense = (from, name) => existsSync(from) && cpSync(from, join(target, 'licenses', name), { recursive: true })
  for (const path of ['LICENSE', 'share/doc/nodejs/LICENSE']) copyLicense(join(prefix, path), 'nodejs/LICENSE')
  const packages = condaPackagesOf(prefix, files)
  for (const { name, license, link, files: own } of packages) {
    copyLicense(join(link.source, 'info/licenses'), name)
    for (const file of own.filter(each => each.startsWith('share/licenses/'))) copyLicense(join(prefix, file), join(name, basename(file)))
    // GCC's libraries come with only the exception to their license.
    if (license.startsWith('GPL-3')) copyLicense('/usr/share/common-licenses/GPL-3', join(name, 'COPYING'))
  }
  assert.ok(existsSync(join(target, 'licenses/nodejs')), `the license of Node is missing. Copy it to ${prefix}/LICENSE`)
  return packages
}
