// Runs one test file as a process, and counts its TAP output. tap's own runner is not used, because loading its coverage into each process takes
// longer than most tests.
import { spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { homedir, tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { runCommand } from './command.js'

const root = resolve(import.meta.dirname, '../..')

/** A test is named by its file, with any of these suffixes: FILE@no-raw-sockets@in-process. */
const variants = {
  'in-process': { ISTHMUS_TEST_PLANE: 'in-process' },
  'no-raw-sockets': { ISTHMUS_RAW_SOCKETS: 'off' },
}

/** These files choose their own ports, so they run alone unless they have a network namespace. */
const usesFixedPorts = /dist\/test\/(?:bench\/(?:path|load)|e2e\/(?:demo|dev-servers|nginx-recipe|systemd)|examples|interop)/
/** In a deep run, these files keep the processors busy or measure memory, so they run alone. */
const isSoak = /dist\/test\/(?:campaign|servers\/trial|proxy\/slow-reader|edge\/memory)/
/** These files install packages with npm or Go, so they need the machine's network, proxy and root certificates. */
const usesRegistry = file => file.includes('in-process/real-apps') || readFileSync(resolve(root, file), 'utf8').includes('buildGoProgram')

/** A user namespace would make every test see itself as root, so only root gets network namespaces. */
const inNamespace = ['unshare', '--net', 'sh', '-c', 'ip link set lo up && exec "$@"', 'sh']
let hasNamespaces

/** Failed assertions and the reasons of skipped ones; with `withFigures` also the figures that tests write as JSON comments. */
function notableLines(lines, withFigures) {
  return lines.flatMap((line, i) => {
    if (/# SKIP/.test(line) || (withFigures && /^\s*# \{"/.test(line))) return line.trim()
    if (!/^\s*not ok /.test(line)) return []
    const end = lines.findIndex((each, j) => j > i + 1 && each.trim() === '...')
    return lines.slice(i, Math.min(end === -1 ? i + 1 : end, i + 40)).map(each => each.slice(line.search(/\S/)))
  })
}

function resultOf(name, { stdout, stderr, problem, elapsedS, cpuS }, withFigures) {
  const summary = /^# \{( total: [^}]*)\}\s*$/m.exec(stdout)?.[1] ?? ''
  const count = field => Number(new RegExp(`${field}: (\\d+)`).exec(summary)?.[1] ?? 0)
  const details = [...notableLines(stdout.split('\n'), withFigures), stderr.trimEnd()]
  const hasCrashed = count('fail') === 0 && (problem !== undefined || count('total') === 0)
  if (hasCrashed) details.push(`${problem ?? 'it ran no assertion'}; its last output was:\n${stdout.slice(-2000)}`)
  const counts = { pass: count('pass'), fail: hasCrashed ? 1 : count('fail'), skip: count('skip') }
  // A file without `t.test` is one case.
  const cases = stdout.match(/^\s*# Subtest/gm)?.length ?? 1
  return { name, ...counts, cases, elapsedS, cpuS, details: details.filter(Boolean).join('\n') }
}

function removeTestdirs(file) {
  const folder = join(root, '.tap', 'fixtures')
  for (const entry of existsSync(folder) ? readdirSync(folder) : [])
    if (entry.startsWith(file.replaceAll('/', '-'))) rmSync(join(folder, entry), { recursive: true, force: true, maxRetries: 3 })
}

/** The settings and caches of other programs stay in the real home directory. */
const ofTools = {
  XDG_CONFIG_HOME: join(homedir(), '.config'),
  GIT_CONFIG_GLOBAL: join(homedir(), '.gitconfig'),
  GOPATH: join(homedir(), 'go'),
  GOCACHE: join(process.env.XDG_CACHE_HOME || join(homedir(), '.cache'), 'go-build'),
  PYTHONUSERBASE: join(homedir(), '.local'),
  npm_config_cache: join(homedir(), '.npm'),
  npm_config_userconfig: join(homedir(), '.npmrc'),
}

/** Gives a test its own home directory, where secure agents publish their tokens and proxies remember their clusters. */
function withHome({ XDG_CACHE_HOME: _cache, CACHE_DIRECTORY: _ofUnit, ...env }, home) {
  return { ...ofTools, ...env, HOME: home }
}

/** Runs of one file take turns, because tap names a `testdir` after the file. */
const lastRunOf = new Map()

/** Returns a job for pool.js. The files in `bundled` load src from the bundle of test-bundle/build.js. */
export function testJob(name, { deep = false, timed = false, sourceMaps = false, bundled = new Set() } = {}) {
  const [file, ...chosen] = name.split(/@(?=[^/]*$)/)
  const source = file.replace(/^dist\//, '').replace(/\.js$/, '.ts')
  if (!existsSync(resolve(root, file))) throw new Error(`there is no test ${source}; name a file such as test/lib/text/hcl.test.ts`)
  const unknown = chosen.find(each => !Object.hasOwn(variants, each))
  if (unknown !== undefined) throw new Error(`there is no variant ${unknown}; use one of ${Object.keys(variants).join(', ')}`)
  // The timeout is far above normal durations, because a busy machine may be ten times slower.
  const timeoutS = deep ? 3600 : 900
  // tap would remove a `testdir` before the teardowns have stopped what writes to it, and skips them if that fails.
  const env = { ...process.env, TAP_TIMEOUT: String(timeoutS), TAP_SAVE_FIXTURE: '1' }
  for (const each of chosen) Object.assign(env, variants[each])
  // Node compiles tap and the shared modules once for all files. Cached code would make coverage less precise.
  if (!env.NODE_V8_COVERAGE) env.NODE_COMPILE_CACHE = join(root, '.tap', 'compile-cache')
  if (deep) env.ISTHMUS_DEEP = '1'
  if (timed) env.ISTHMUS_TIMED = '1'
  const isOffline = !usesRegistry(file)
  // Tests dial made-up peers, which must not reach this machine's proxy. NODE_EXTRA_CA_CERTS makes each Node process parse all root certificates.
  if (isOffline) for (const each of ['ISTHMUS_HTTPS_PROXY', 'HTTPS_PROXY', 'https_proxy', 'NODE_EXTRA_CA_CERTS']) delete env[each]
  hasNamespaces ??= spawnSync(inNamespace[0], [...inNamespace.slice(1), 'true']).status === 0
  const isIsolated = hasNamespaces && isOffline
  const flags = bundled.has(name) ? ['scripts/test-bundle/run.js'] : sourceMaps ? ['--enable-source-maps'] : []

  async function run(previous) {
    await previous
    const home = mkdtempSync(join(tmpdir(), 'isthmus-home-'))
    const ended = await runCommand([...(isIsolated ? inNamespace : []), process.execPath, ...flags, file], {
      env: withHome(env, home),
      timeoutS: timeoutS + 120,
    })
    rmSync(home, { recursive: true, force: true, maxRetries: 3 })
    removeTestdirs(file)
    return resultOf(name, ended, deep)
  }
  return {
    isAlone: timed || (deep && isSoak.test(file)) || (!hasNamespaces && usesFixedPorts.test(file)),
    run: () => lastRunOf.set(file, run(lastRunOf.get(file))).get(file),
  }
}
