// `npm run release:check`: runs what CI cannot, on the artefacts in .build/release and on the checkout.
// The exit code is 1 if a step has failed, and 2 if a step was skipped.
import { spawnSync } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { Argument, Command } from 'commander'
import { runCommand } from '../runner/command.js'
import { printList, timesOf } from '../runner/report.js'
import { root } from './checkout.js'
import { toolchainOption } from './inputs.js'

const logs = '.build/release-check'
const debootstrap =
  'debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,curl,iproute2,libatomic1,rpm,xz-utils bookworm .build/debian'

/** Each need has a shell command that succeeds if it is met, and its description. */
const needs = {
  release: ['test -f .build/release/SHA256SUMS', 'the output of npm run release'],
  root: ['unshare --net --mount --pid --fork true', 'root and namespaces'],
  debian: ['test -x .build/debian/lib/systemd/systemd', `a Debian root (${debootstrap})`],
  sysroot: ['ls "$TOOLCHAIN"/*/sysroot', 'the --toolchain of npm run release'],
  busybox: ['command -v busybox && ! ldd "$(command -v busybox)"', 'busybox-static'],
  podman: ['command -v podman && command -v podman-compose', 'podman and podman-compose 1.6'],
  consul: ['command -v "${CONSUL_BIN:?}"', 'CONSUL_BIN'],
  lintian: ['command -v lintian', 'lintian'],
  actionlint: ['command -v actionlint', 'actionlint'],
}

const isOfThisCommit = `cd .build/release && sha256sum --check SHA256SUMS || exit
  tar -xOf ./*.tar.xz isthmus/dist/bin/program/commands.cjs | grep -qF "$(git describe --always --dirty --abbrev=8 --exclude='*')" ||
    { echo 'The artefacts were not built from this state of the checkout. Run: npm run release'; exit 1; }`

const steps = {
  artefacts: [isOfThisCommit, needs.release],
  archive: ['node scripts/test.js test/release/archive.ts', needs.release],
  packages: ['node scripts/test.js --deep test/release/packages.ts', needs.release, needs.root, needs.debian],
  lintian: ['lintian --fail-on error .build/release/*.deb', needs.release, needs.lintian],
  glibc: ['test/release/old-glibc.sh .build/release/*.tar.xz "$TOOLCHAIN"', needs.release, needs.root, needs.sysroot, needs.busybox],
  workflow: ['actionlint', needs.actionlint],
  upgrade: ['scripts/release/upgrade.sh'],
  image: ['scripts/containers.sh ${BASE_IMAGE:+--build-arg BASE="$BASE_IMAGE"}', needs.root, needs.podman],
  examples: ['node scripts/ci.js --release-steps'],
  apps: ['npm run test:apps', needs.root],
  deep: ['npm run test:deep'],
  consul: ['npm run test:interop', needs.consul],
}

const command = new Command('npm run release:check --')
  .addArgument(new Argument('[steps...]', 'by default, all').choices(Object.keys(steps)))
  .addOption(toolchainOption)
  .option('--base-image <image>', "replaces the Dockerfile's base image")
  .parse()
const { toolchain, baseImage = '' } = command.opts()
const env = { ...process.env, PATH: `${process.env.PATH}:/usr/sbin`, TOOLCHAIN: toolchain, BASE_IMAGE: baseImage }
delete env.ISTHMUS_RELEASE
const [passed, failed, skipped, skippedTests] = [[], [], [], []]

/** A command may succeed although it has left something out. Returns the steps that scripts/ci.js and test:interop report as skipped. */
function skippedStepsIn(output) {
  const ofCi = /^Skipped steps:\n((?: {2}.*\n)+)/m.exec(output)?.[1].match(/\S.*/g) ?? []
  return [...ofCi.filter(line => line !== 'none'), ...(output.match(/(?<=^SKIPPED: ).*/gm) ?? [])]
}

async function runStep(name, script) {
  console.log(`== ${name}`)
  const { output, problem, ...times } = await runCommand(['bash', '-c', script], { env, timeoutS: 6 * 3600 })
  writeFileSync(`${logs}/${name}.log`, output)
  console.log(
    output
      .trimEnd()
      .split('\n')
      .slice(problem ? -60 : -1)
      .join('\n'),
  )
  const parts = skippedStepsIn(output)
  skipped.push(...parts.map(part => `${name}: ${part}`))
  skippedTests.push(...(output.match(/^.*# SKIP.*/gm) ?? []).map(line => `${name}: ${line.replace(/^ok \d+ - /, '')}`))
  if (problem) failed.push(`${name}: ${problem}; see ${logs}/${name}.log`)
  else if (parts.length === 0) passed.push(`${name}: ${timesOf(times)}`)
}

process.chdir(root)
mkdirSync(logs, { recursive: true })
for (const [name, [script, ...required]] of Object.entries(steps)) {
  const missing = required.filter(([probe]) => spawnSync('sh', ['-c', probe], { env }).status !== 0)
  if (command.args.length > 0 && !command.args.includes(name)) skipped.push(`${name}: not selected`)
  else if (missing.length > 0) skipped.push(`${name}: needs ${missing.map(([, description]) => description).join('; ')}`)
  else await runStep(name, script)
}
printList('Skipped tests', skippedTests)
printList('Passed steps', passed)
printList('Skipped steps', skipped)
printList('Failed steps', failed)
console.log(`\nSteps: ${passed.length} passed, ${failed.length} failed, ${skipped.length} skipped. Skipped tests: ${skippedTests.length}`)
if (skipped.length > 0) process.exitCode = 2
if (failed.length > 0) process.exitCode = 1
