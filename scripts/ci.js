// The steps of .ci/run: the two commands of the README, and then everything else in one pool.
// This file starts before `npm ci`, so its static imports must need no package.
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { cpus } from 'node:os'
import { resolve } from 'node:path'
import { commandsCpuS, runCommand } from './runner/command.js'
import { runJobs } from './runner/pool.js'
import { printList, printTotal, sumOf, timesOf } from './runner/report.js'
import { testJob } from './runner/test-job.js'
import { longestFirst, recordTimings } from './runner/timings.js'
import { listedFiles, slowTests } from './test-files.js'

process.env.PATH += ':/usr/sbin'
const skippedSteps = []
const stepTimes = []
const kubernetes = 'PATH=$PWD/.build/kube/bin:$PATH node dist/test/kubernetes/cluster/main.js'

/** A step may need these abilities of the machine. Each has a shell command that succeeds if it is there. */
const probes = {
  'network namespaces': 'unshare --user --map-root-user --net --mount --pid --fork ip link',
  NAT: "unshare --user --map-root-user --net nft 'add table ip t; add chain ip t c { type nat hook postrouting priority 100; }; add rule ip t c ct state new masquerade'",
  'a Node to bundle': 'test -x .build/node26/bin/node',
  etcd: 'command -v etcd',
  nftables: 'command -v nft',
  PostgreSQL: 'command -v pg_lsclusters',
  'Kubernetes (see test/README.md)': `${kubernetes} --can-run`,
}

/** Returns a list of one job, or of none if the step must be skipped. A step counts as one test, unless it prints "N passed, N failed". */
function step(name, script, { needs = [], timeoutS = 900, isVerbose = false } = {}) {
  const missing = needs.filter(each => spawnSync('sh', ['-c', probes[each]]).status !== 0)
  if (missing.length > 0) {
    skippedSteps.push(`${name}: needs ${missing.join(', ')}`)
    return []
  }
  async function run() {
    const { output, problem, elapsedS, cpuS } = await runCommand(['bash', '-c', script], { timeoutS })
    const [, pass = problem ? 0 : 1, failed = 0] = /^(\d+) passed, (\d+) failed/m.exec(output)?.map(Number) ?? []
    const fail = Math.max(failed, problem ? 1 : 0)
    const details = fail > 0 || isVerbose ? `${output}${problem ?? ''}`.trimEnd() : ''
    stepTimes.push(`${name}: ${timesOf({ elapsedS, cpuS })}`)
    return { name, pass, fail, skip: 0, elapsedS, cpuS, details }
  }
  return [{ run }]
}

const example = (name, ...needs) =>
  step(`examples/${name}`, `env -u NODE_EXTRA_CA_CERTS examples/${name}/run.sh`, { needs: ['network namespaces', ...needs] })

/** Returns the result of each file, for the summary. */
async function npmTest() {
  const file = resolve('dist/test-results.json')
  rmSync(file, { force: true })
  const { problem, elapsedS, cpuS } = await runCommand(['npm', 'test', '--', '--results', file], { timeoutS: 1800, isLive: true })
  stepTimes.push(`npm test: ${timesOf({ elapsedS, cpuS })}`)
  const ofFiles = existsSync(file) ? JSON.parse(readFileSync(file, 'utf8')) : []
  const isExplained = problem ? sumOf(ofFiles, 'fail') > 0 : ofFiles.length > 0
  return isExplained ? ofFiles : [{ name: 'npm test', pass: 0, fail: 1, skip: 0, elapsedS, cpuS, details: problem ?? 'it ran no test' }]
}

const as = (variant, ...names) => names.map(name => `dist/test/${name}.test.js@${variant}`)
const calls = ['proxy/calls', 'proxy/tcp-endings']

const variantTests = [...as('no-raw-sockets', 'lib/raw-socket', 'lib/direct-writer', 'lib/read-size', ...calls)]

function stopAfter(name, resultsSoFar) {
  skippedSteps.push(`all steps after ${name}`)
  return resultsSoFar
}

async function runAll() {
  console.log('== install, and npm ci && npm run demo')
  const first = await runJobs([...step('install', '.ci/install', { timeoutS: 1800, isVerbose: true }), ...step('demo', '.ci/demo')])
  if (sumOf(first, 'fail') > 0) return stopAfter('the demo', first)

  console.log('== npm test')
  const quick = await npmTest()
  if (sumOf(quick, 'pass') === 0) return stopAfter('npm test', [...first, ...quick])

  console.log('== Kubernetes, examples, lint and the slow tests')
  const bundled = await (await import('./test-bundle/build.js')).buildTestBundle()
  const onlyDeep = listedFiles('test/deep.txt')
  // Without this step, the tests of Envoy would be skipped unnoticed.
  const envoy = await runJobs(step('an Envoy for the tests', 'node dist/test/support/envoy-binary.js'))
  const rest = await runJobs([
    ...step('test:kubernetes', `${kubernetes} customer ports disruptions`, {
      needs: ['Kubernetes (see test/README.md)'],
      timeoutS: 2700,
      isVerbose: true,
    }),
    ...step('the archive', 'scripts/release/try-archive.sh', { needs: ['a Node to bundle'] }),
    ...step('lint', 'npm run --silent lint'),
    ...longestFirst([...slowTests().filter(name => !onlyDeep.has(name)), ...variantTests]).map(name => testJob(name, { bundled })),
  ])
  recordTimings(rest)
  return [...first, ...quick, ...envoy, ...rest]
}

/** Runs the examples and variants that repeat a test of CI, for the release check. test/README.md names those tests. */
function runReleaseSteps() {
  const variantStep = (variant, ...names) => step(`tests with ${variant}`, `node scripts/test.js ${as(variant, ...names).join(' ')}`)
  return runJobs([
    ...step('test:kubernetes', `ISTHMUS_DEEP=1 ${kubernetes}`, { needs: ['Kubernetes (see test/README.md)'], timeoutS: 3600 }),
    ...example('two-companies', 'PostgreSQL', 'nftables'),
    ...example('three-hosts'),
    ...example('guests'),
    ...example('partitions'),
    ...example('behind-nat', 'NAT'),
    ...example('three-servers', 'etcd'),
    ...variantStep('no-raw-sockets', 'e2e/main-job', 'e2e/by-name'),
  ])
}

const machineBusyS = () => cpus().reduce((sum, { times }) => sum + times.user + times.nice + times.sys + times.irq, 0) / 1000
const busyBeforeS = machineBusyS()
const results = await (process.argv.includes('--release-steps') ? runReleaseSteps() : runAll())
const files = results.filter(({ name }) => name.startsWith('dist/'))
const top = field =>
  files
    .toSorted((a, b) => b[field] - a[field])
    .slice(0, 10)
    .map(each => `${each.name}: ${timesOf(each)}`)
printList('Steps', stepTimes)
printList('Files that used the most CPU', top('cpuS'))
printList('Files that took longest', top('elapsedS'))
printList(
  'Files with skipped tests',
  files.filter(each => each.skip > 0).map(each => `${each.name}: ${each.skip}`),
)
printList('Skipped steps', skippedSteps.length > 0 ? skippedSteps : ['none'])
for (const { name, fail, details } of results) if (fail > 0) console.log(`\nFAILED: ${name}\n${details.slice(-4000)}`)
const minutes = seconds => (seconds / 60).toFixed(1)
console.log(`\nTotal: ${minutes(process.uptime())} minutes`)
console.log(`CPU-minutes: ${minutes(commandsCpuS)} in the steps and tests, ${minutes(machineBusyS() - busyBeforeS)} on the whole machine`)
process.exitCode = printTotal(results, { withSkipped: false })
