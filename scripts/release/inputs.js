// The inputs of a release besides the checkout. They are checked first, because the build takes minutes.
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { Option } from 'commander'
import { root } from './checkout.js'
import { verifyRuntime } from './runtime.js'

const architectures = {
  x64: { deb: 'amd64', gnu: 'x86_64', conda: 'linux-64' },
  arm64: { deb: 'arm64', gnu: 'aarch64', conda: 'linux-aarch64' },
}

/** Packages are built for this machine's processor, because the build runs them. */
export const architecture = architectures[process.arch]

export const toolchainTarget = `${architecture?.gnu}-conda-linux-gnu`

const absolute = path => resolve(process.env.INIT_CWD ?? '', path)

export const toolchainOption = new Option('--toolchain <directory>', "conda-forge's compiler and sysroot for glibc 2.28")
  .default(join(root, '.build/toolchain'), '.build/toolchain')
  .argParser(absolute)

export function withInputOptions(command) {
  return command
    .requiredOption('--runtime <path>', 'an official Node archive; or, for a test build, a directory with bin/node', absolute)
    .addOption(toolchainOption)
    .showHelpAfterError()
}

export function checkInputs({ runtime, toolchain, quick }) {
  assert.ok(process.platform === 'linux' && architecture, 'the packages can be built only on Linux, on x64 or arm64')
  verifyRuntime(runtime)
  const tools = ['tar', 'xz', 'readelf', 'strip', ...(quick ? [] : ['dpkg-deb', 'rpmbuild', 'make', 'python3'])]
  const missing = tools.filter(tool => spawnSync(tool, ['--version']).error)
  assert.ok(missing.length === 0, `the PATH lacks ${missing.join(', ')}. On Debian: apt install binutils make python3 rpm xz-utils`)
  const install = `micromamba create -p ${toolchain} -c conda-forge gxx_impl_${architecture.conda} sysroot_${architecture.conda}=2.28`
  assert.ok(quick || existsSync(join(toolchain, 'bin', `${toolchainTarget}-g++`)), `${toolchain} has no compiler. Run: ${install}`)
}
