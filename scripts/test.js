// Runs test files, each as a process: two at a time, and more while they leave the processors idle. Prints the failed files, the command to repeat them, and "N passed, N failed", counted from their TAP output.
// Arguments without a dash are test files. --all adds those of test/slow.txt, and --slow runs only those.
// Without arguments, or with --all, --slow or --bundled, tests load src from a bundle (test-bundle/build.js).
// --deep also runs the large tests (ISTHMUS_DEEP=1), with longer timeouts. --timed runs the files that have latency targets one at a time, and enforces them (test/support/speed.ts). --changed runs the tests for
// files that differ from the last commit. FILE@in-process runs a test of sidecars over the mesh inside an app (test/support/sidecars.ts). tap's own runner is not used, because loading its coverage into each process takes longer than most tests.
import { execFileSync, spawn } from 'node:child_process'
import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { cpus } from 'node:os'
import { dirname, join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { buildTestBundle } from './test-bundle/build.js'
import { compiledTest, slowFiles, testFiles } from './test-files.js'

const root = dirname(dirname(fileURLToPath(import.meta.url)))
const args = process.argv.slice(2)
const deep = args.includes('--deep')
const timed = args.includes('--timed')
const files = args.filter(arg => !arg.startsWith('--')).map(compiledTest)
/** Source maps add a quarter to the time in which a file loads. A run of all files names lines of dist; the command that repeats the failed ones, those of the sources. */
const nodeFlags = files.length > 0 || args.includes('--changed') ? ['--enable-source-maps'] : []
/** Many tests mostly wait. One more file starts when the processors were idle for `idleShare` of the last `everyMs`. */
const lanes = { least: 2, most: 6, idleShare: 0.3, everyMs: 500 }
const inProcess = '@in-process'
/** Intentions, identity, failover and rotation. With --deep, every test of sidecars runs over the mesh inside an app, too; h2spec is a program of its own and can only dial ports. */
const alsoInProcess = deep
  ? /dist\/test\/proxy\/(?!http2\/h2spec\.)/
  : /dist\/test\/proxy\/(?:calls|control\/control|gateway\/terminator|http2\/(?:inbound|routing)|identity\/attacks|inbound\/authorization|outbound\/\w+)\.test/
const startsSidecars = /support\/(?:sidecars|backends|(?:proxy|chain|protocol)-scene)\.js|\.\/scene\.js/
/** Timeout for a file. Far above normal durations, because a busy machine may be ten times slower. A file may set a longer one. */
const timeoutS = deep ? 3600 : 900
/** Kills a file whose own timeout in tap did not work. */
const patienceMs = (timeoutS + 120) * 1000
/** Files that keep the processors busy, measure memory or use fixed ports: they run alone, one after another. */
const alone =
  /dist\/test\/(?:bench\/(?:path|load)|campaign|e2e\/(?:demo|dev-servers|systemd)|servers\/trial|examples|interop|proxy\/slow-reader|edge\/memory)/
const hasTargets = /support\/(?:speed|paced-traffic)\.js/
/** Files that install packages with npm, which may need NODE_EXTRA_CA_CERTS. */
const usesRegistry = /dist\/test\/in-process\/real-apps/
/** Long files run first, so that all lanes end at about the same time. */
const long = /dist\/test\/(?:e2e|lifetime|nat|reboots|servers|edge\/hostile|egress|ui|docs-blocks|agent\/peering\/simulation)/

/** Prints details of failed assertions and reasons of skipped ones; with --deep also the figures that tests write as JSON comments. */
function tellWhy(lines) {
  lines.forEach((line, i) => {
    if (/# SKIP/.test(line) || (deep && /^\s*# \{"/.test(line))) console.log(line.trim())
    if (!/^\s*not ok /.test(line)) return
    const indent = line.search(/\S/)
    const end = lines.findIndex((each, j) => j > i + 1 && each.trim() === '...')
    const block = lines.slice(i, Math.min(end === -1 ? i + 1 : end, i + 40))
    console.log(block.map(each => each.slice(indent)).join('\n'))
  })
}

const total = { pass: 0, fail: 0, skip: 0 }
let done = 0
const failedFiles = []

async function run(file) {
  const beganMs = performance.now()
  // tap would remove a `testdir` before the teardowns have stopped what writes to it, and skips them if that fails.
  const env = { ...process.env, TAP_TIMEOUT: String(timeoutS), TAP_SAVE_FIXTURE: '1', ...(deep ? { ISTHMUS_DEEP: '1' } : {}) }
  if (timed) env.ISTHMUS_TIMED = '1'
  if (file.endsWith(inProcess)) env.ISTHMUS_TEST_PLANE = 'in-process'
  // Tests dial made-up peers, which must not reach this machine's proxy.
  if (!usesRegistry.test(file)) for (const name of ['ISTHMUS_HTTPS_PROXY', 'HTTPS_PROXY', 'https_proxy']) delete env[name]
  // With this variable, each Node process parses all root certificates before it starts.
  if (!usesRegistry.test(file)) delete env.NODE_EXTRA_CA_CERTS
  const child = spawn(
    process.execPath,
    [...(bundled.has(file) ? ['scripts/test-bundle/run.js'] : nodeFlags), file.replace(inProcess, '')],
    {
      cwd: root,
      env,
      stdio: ['ignore', 'pipe', 'inherit'],
    },
  )
  const chunks = []
  child.stdout.on('data', chunk => chunks.push(chunk))
  const patience = setTimeout(() => {
    child.kill('SIGKILL')
    // A process that the test left behind may keep the pipe open.
    child.stdout.destroy()
  }, patienceMs)
  const [code, signal] = await new Promise(resolve => child.once('close', (...how) => resolve(how)))
  clearTimeout(patience)
  const said = Buffer.concat(chunks).toString()
  const summary = /^# \{([^}]*)\}\s*$/m.exec(said)?.[1] ?? ''
  const count = name => Number(new RegExp(`${name}: (\\d+)`).exec(summary)?.[1] ?? 0)
  for (const name of Object.keys(total)) total[name] += count(name)
  // A file that fails without a failed assertion, or ends without output, counts as one failure.
  const ended = code === 0 && count('total') > 0
  if (!ended && count('fail') === 0) total.fail += 1
  if (!ended) failedFiles.push(file)
  console.log(`${ended ? 'ok' : 'not ok'} ${++done} - ${file} # time=${Math.round(performance.now() - beganMs)}ms`)
  tellWhy(said.split('\n'))
  if (!ended && count('fail') === 0) console.log(`it ended with ${signal ?? `exit code ${code}`}, and said last:\n${said.slice(-2000)}`)
}

async function idleShare() {
  const idleMs = () => cpus().reduce((sum, { times }) => sum + times.idle, 0) / cpus().length
  const before = idleMs()
  await delay(lanes.everyMs)
  return (idleMs() - before) / lanes.everyMs
}

async function runTogether(members) {
  const left = members.toSorted((a, b) => Number(long.test(b)) - Number(long.test(a)))
  const running = new Set()
  const startNext = () => {
    if (left.length === 0) return
    const ended = run(left.shift()).then(() => {
      running.delete(ended)
      if (running.size < lanes.least) startNext()
    })
    running.add(ended)
  }
  for (let i = 0; i < lanes.least; i++) startNext()
  while (left.length > 0) if ((await idleShare()) > lanes.idleShare && running.size < lanes.most) startNext()
  await Promise.all(running)
}

const [everyFile, slow] = [testFiles(), slowFiles()]
const again = everyFile.filter(file => alsoInProcess.test(file) && startsSidecars.test(readFileSync(join(root, file), 'utf8')))
const chosen = files.length > 0 ? files : args.includes('--changed') ? besideChanges() : suite()

function suite() {
  if (timed) return everyFile.filter(file => hasTargets.test(readFileSync(join(root, file), 'utf8')))
  const all = [...everyFile, ...again.map(file => file + inProcess)]
  if (deep || args.includes('--all')) return all
  return all.filter(file => (slow.has(file) || file.endsWith(inProcess)) === args.includes('--slow'))
}

/** Tests in the folders that mirror those of changed sources, and changed tests. */
function besideChanges() {
  const git = (...words) => execFileSync('git', words, { cwd: root, encoding: 'utf8' }).split('\n').filter(Boolean)
  const changed = [...git('diff', '--name-only', '--relative', 'HEAD'), ...git('ls-files', '--others', '--exclude-standard')]
  const folders = new Set(changed.filter(path => /^(?:src|test)\/.+\.ts$/.test(path)).map(path => dirname(path).replace(/^src/, 'test')))
  const beside = everyFile.filter(file => folders.has(dirname(file).slice('dist/'.length)))
  if (beside.length === 0) {
    console.log('No test lies beside a file that differs from the last commit.')
    process.exit(0)
  }
  return beside
}

/** Only those of these files, because others may be running. */
function removeTestdirs(members) {
  const folder = join(root, '.tap', 'fixtures')
  const names = members.map(file => file.replace(inProcess, '').replaceAll('/', '-'))
  for (const entry of existsSync(folder) ? readdirSync(folder) : [])
    if (names.some(name => entry.startsWith(name))) rmSync(join(folder, entry), { recursive: true, force: true })
}

const isWholeRun = args.every(arg => arg === '--all' || arg === '--slow')
const usesBundle = (isWholeRun || args.includes('--bundled')) && !process.env.NODE_V8_COVERAGE
const bundled = usesBundle ? await buildTestBundle(chosen.filter(file => !file.endsWith(inProcess))) : new Set()
const isAlone = file => timed || alone.test(file)
await runTogether(chosen.filter(file => !isAlone(file)))
for (const file of chosen.filter(isAlone)) await run(file)
removeTestdirs(chosen)
if (failedFiles.length > 0) {
  const command = ['npm', timed ? 'run bench:targets --' : deep ? 'run test:deep --' : 'test --', ...failedFiles].join(' ')
  console.log(`\nFailed files:\n${failedFiles.map(file => `  ${file}`).join('\n')}\nRun them again: ${command}`)
}
console.log(`\n${total.pass} passed, ${total.fail} failed${total.skip > 0 ? `, ${total.skip} skipped` : ''}`)
process.exit(total.fail > 0 || total.pass === 0 ? 1 : 0)
