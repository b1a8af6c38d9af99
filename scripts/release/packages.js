// Builds the archive, the .deb and the .rpm from this checkout, which must be built. `npm run release` runs it in a clone, after `npm ci`.
import assert from 'node:assert/strict'
import { cpSync, mkdirSync, mkdtempSync, readdirSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { program } from 'commander'
import { manifest, run } from './checkout.js'
import { assemble } from './directory.js'
import { packArchive, packDeb, packRpm } from './formats.js'
import { compileLmdb, verifyPortable } from './glibc.js'
import { checkInputs, withInputOptions } from './inputs.js'
import { openRuntime, refuseCrashingNode } from './runtime.js'

const maxDownloadMB = 40

const options = withInputOptions(program)
  .requiredOption('--output <directory>', 'where to write the packages')
  .option('--quick', "make a test build of only the archive, with little compression and lmdb's prebuilt module")
  .parse()
  .opts()

async function buildPackages(work) {
  const { quick } = options
  const [directory, output] = [join(work, 'isthmus'), join(work, 'output')]
  const { prefix, isOfficial } = openRuntime(options.runtime, work)
  const isTestBuild = quick || !isOfficial
  if (!isTestBuild) await refuseCrashingNode(run(join(prefix, 'bin/node'), ['--version']).trim())
  const lmdb = quick ? undefined : compileLmdb(options.toolchain, prefix, work)
  await assemble(directory, { nodePrefix: prefix, lmdb, isTestBuild })
  if (!quick) verifyPortable(directory)
  mkdirSync(output)
  const build = { directory, version: manifest.version, isTestBuild, level: quick ? 0 : 6, work, output }
  for (const pack of quick ? [packArchive] : [packArchive, packDeb, packRpm]) pack(build)
  for (const name of readdirSync(output)) {
    const sizeMB = statSync(join(output, name)).size / 1e6
    console.log(`${name}: ${sizeMB.toFixed(1)} MB`)
    assert.ok(quick || sizeMB <= maxDownloadMB, `${name} is larger than ${maxDownloadMB} MB. Compare it with the last release`)
  }
  cpSync(output, options.output, { recursive: true })
}

// All users must be able to enter the directories of a package.
process.umask(0o022)
// Ctrl-C stops the current tool. This process must survive it to remove its files.
process.once('SIGINT', () => {})
const work = mkdtempSync(join(tmpdir(), 'isthmus-packages-'))
try {
  checkInputs(options)
  await buildPackages(work)
} catch (error) {
  console.error(`No package was built: ${error.message}`)
  process.exitCode = 1
} finally {
  rmSync(work, { recursive: true, force: true })
}
