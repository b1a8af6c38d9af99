// Builds a release of the current commit in .build/release: the npm tarball, the Helm chart, the packages with their own Node, and their
// checksums. The files appear there only after the installed tarball has shared a service with the unpacked archive. Nothing is published.
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { Command } from 'commander'
import { compile } from './compile.js'
import { checkInputs, withInputOptions } from './release/inputs.js'

const inputs = withInputOptions(new Command('npm run release --')).parse().opts()
const root = dirname(import.meta.dirname)
const output = join(root, '.build', 'release')
const { version } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
const work = mkdtempSync(join(tmpdir(), 'isthmus-release-'))
const [clone, staged, prefix] = ['clone', 'staged', 'prefix'].map(name => join(work, name))
const tarball = join(staged, `isthmus-${version}.tgz`)
const program = join(prefix, 'bin', 'isthmus')
const unpackedProgram = join(work, 'isthmus', 'bin', 'isthmus')
const hosts = []

/** Returns the command's standard output, and throws if it fails. */
function run(command, args, options = {}) {
  console.log(`$ ${[command, ...args].join(' ').replaceAll(`${work}/`, '')}`)
  return execFileSync(command, args, { cwd: work, encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit'], ...options })
}

/** Builds in a clone, because npm would also pack the ignored files of a checkout, such as the keys that an example has left. */
function buildTarball() {
  run('git', ['-c', 'advice.detachedHead=false', 'clone', '--quiet', root, clone])
  const inClone = { cwd: clone, stdio: 'inherit' }
  run('npm', ['ci', '--prefer-offline'], inClone)
  run(process.execPath, ['scripts/release/npm-sbom.js'], inClone)
  run('npm', ['pack', '--ignore-scripts', '--loglevel=warn', '--pack-destination', staged], inClone)
}

function buildPackages() {
  const flags = ['--runtime', inputs.runtime, '--toolchain', inputs.toolchain, '--output', staged]
  run(process.execPath, ['scripts/release/packages.js', ...flags], { cwd: clone, stdio: 'inherit' })
  const archive = readdirSync(staged).find(name => name.endsWith('.tar.xz'))
  run('tar', ['-xf', join(staged, archive)])
}

function buildChart() {
  run('helm', ['package', join(clone, 'deploy/helm/isthmus')])
  // Helm and npm give their archives the same name.
  const chart = join(staged, `isthmus-chart-${version}.tgz`)
  renameSync(join(work, `isthmus-${version}.tgz`), chart)
  run('helm', ['template', 'isthmus', chart, '--namespace', 'isthmus', '--set', `image=isthmus:${version},datacenter=east`])
}

/** Runs the README's five commands with both programs, each host on a loopback address of its own, and then revokes the share. */
async function shareService() {
  await compile(root)
  const { call, start, until } = await import('../dist/test/support/processes.js')
  const { freePorts } = await import('../dist/test/support/free-ports.js')
  const [appPort, publicPort, importPort] = await freePorts(3)
  const app = createServer((_, response) => response.end('orders'))
  await once(app.listen(appPort, '127.0.0.1').unref(), 'listening')

  async function up(command, name, ...flags) {
    const address = `127.${randomInt(1, 255)}.${randomInt(256)}.1`
    const HOME = join(work, name)
    mkdirSync(HOME)
    const env = { HOME, ISTHMUS_DATA_DIR: join(HOME, 'data'), ISTHMUS_HTTP_ADDR: `https://${address}:8501` }
    const host = start(command, ['up', '--foreground', '--name', name, '--bind', address, ...flags], env)
    hosts.push(host)
    await until(`${name} is up`, () => host.log().includes('\nNext') || host.child.stderr.closed, 120_000)
    assert.ok(host.log().includes('\nNext'), `isthmus up has failed for ${name}`)
    return line => run(command, line.split(' '), { env: { ...process.env, ...env } })
  }

  const invitation = join(work, 'acme.invite')
  const vendor = await up(program, 'vendor', '--public', `127.0.0.1:${publicPort}`)
  writeFileSync(invitation, vendor('invite acme'))
  vendor(`share api --app http://127.0.0.1:${appPort} --source-address 127.0.0.6 --with acme`)
  const acme = await up(unpackedProgram, 'acme', '--accept', invitation)
  acme(`import api@vendor --listen ${importPort}`)
  await until('acme reaches the shared app', async () => (await call(importPort, '/')).text === 'orders')
  vendor('unshare api --with acme')
  assert.notEqual((await call(importPort, '/')).status, 200, 'a call has passed after unshare')
}

async function release() {
  checkInputs(inputs)
  assert.ok(!spawnSync('helm', ['version']).error, 'helm is not in the PATH. Install it to package the chart')
  assert.ok(!run('git', ['status', '--porcelain'], { cwd: root }), 'the checkout has uncommitted changes. Commit or stash them')
  rmSync(output, { recursive: true, force: true })
  mkdirSync(staged)
  buildTarball()
  buildChart()
  buildPackages()
  run('npm', ['install', '--global', '--no-audit', '--prefix', prefix, tarball])
  // The caller's own cluster, tokens and egress proxy must not affect the two hosts.
  for (const name of Object.keys(process.env)) if (/^(?:ISTHMUS|CONSUL|XDG)_|_proxy$/i.test(name)) delete process.env[name]
  const identity = run(unpackedProgram, ['version'])
  assert.match(identity, new RegExp(`^isthmus v${version}\nCommit: [0-9a-f]+\n`))
  assert.ok(identity.startsWith(run(program, ['version'])), 'the tarball and the archive state different versions')
  await shareService()
  const checksums = run('sha256sum', readdirSync(staged), { cwd: staged })
  writeFileSync(join(staged, 'SHA256SUMS'), checksums)
  cpSync(staged, output, { recursive: true })
  console.log(`\n${identity}\n${checksums}\nThe release is in ${output}. Nothing was published.\nNext: npm run release:check`)
}

// Ctrl-C stops the child processes, so the current step fails. This process must survive it to remove the clone.
process.once('SIGINT', () => console.error('Stopping...'))
try {
  await release()
} catch (error) {
  for (const host of hosts) console.error(host.log())
  console.error(`No release was built: ${error.message}`)
  process.exitCode = 1
} finally {
  await Promise.all(hosts.map(host => host.stop()))
  rmSync(work, { recursive: true, force: true })
}
