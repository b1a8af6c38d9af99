// `npm test`: runs test files, and prints the failed ones, the command to repeat them, and "N passed, N failed".
import { spawn } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { InvalidArgumentError, program } from 'commander'
import { testsOfChanges } from './changed-tests.js'
import { runJobs } from './runner/pool.js'
import { printList, printTotal, sumOf } from './runner/report.js'
import { testJob } from './runner/test-job.js'
import { longestFirst, recordTimings } from './runner/timings.js'
import { buildTestBundle } from './test-bundle/build.js'
import { compiledTest, quickTests, slowTests, testFiles, testsWithLatencyTargets } from './test-files.js'

function parseRounds(text) {
  if (!/^[1-9]\d{0,3}$/.test(text)) throw new InvalidArgumentError('Give a number from 1 to 9999, as in --stress 10.')
  return Number(text)
}

const options = program
  .name('npm test --')
  .argument('[files...]', 'FILE or FILE@VARIANT (see test/README.md); by default all that test/slow.txt does not list')
  .option('--all', 'also run the files of test/slow.txt')
  .option('--slow', 'run only the files of test/slow.txt')
  .option('--deep', 'run all files with large counts, soak tests and longer timeouts')
  .option('--timed', 'run the files that have latency targets one at a time, and enforce the targets')
  .option('--changed', 'run the tests of the files that differ from the last commit')
  .option('--bundled', 'load src from a bundle, as a run of a whole suite does')
  .option('--stress <rounds>', 'repeat the files while other processes keep every processor busy', parseRounds)
  .option('--results <file>', 'write the counts and times of each file as JSON')
  .showHelpAfterError('Run "npm test -- --help" for the options.')
  .parse()
  .opts()
const { deep, timed, stress } = options

function changedTests() {
  const { tests, untested } = testsOfChanges()
  printList('Found no test for these changed files', untested)
  if (tests.length > 0) return tests
  console.error(`${untested.length > 0 ? 'No test ran' : 'No file differs from the last commit'}. Name the tests instead: npm test -- FILE`)
  process.exit(1)
}

function chooseTests() {
  if (program.args.length > 0) return program.args.map(compiledTest)
  if (options.changed) return changedTests()
  if (timed) return testsWithLatencyTargets()
  if (deep || options.all) return [...slowTests({ deep }), ...quickTests()]
  return options.slow ? slowTests() : quickTests()
}

/** The loops end with this process. Each has its own session, because Linux may share out processor time by session. */
function keepProcessorsBusy() {
  for (let i = 0; i < availableParallelism(); i++)
    spawn('sh', ['-c', `while kill -0 ${process.pid}; do :; done`], { stdio: 'ignore', detached: true }).unref()
}

const chosen = longestFirst(chooseTests())
const isWholeSuite = program.args.length === 0 && !options.changed
// Source maps add a quarter to the time in which a file loads, so a run of a whole suite names lines of dist.
const sourceMaps = !isWholeSuite
const usesBundle = (options.bundled || !(sourceMaps || deep || timed)) && !process.env.NODE_V8_COVERAGE
const bundled = usesBundle ? await buildTestBundle() : undefined
let jobs
try {
  jobs = chosen.map(name => testJob(name, { deep, timed, sourceMaps, bundled }))
} catch (error) {
  program.error(`error: ${error.message}`)
}

/** Says what the last line counts, and what a passing run has not shown. */
function printScope(results) {
  const ran = new Set(results.map(({ name }) => name.split(/@(?=[^/]*$)/)[0]))
  const all = testFiles()
  const part = files => `${files.filter(file => ran.has(file)).length} of ${files.length}`
  const endToEnd = part(all.filter(file => file.startsWith('dist/test/e2e/')))
  console.log(
    `\nRan ${sumOf(results, 'cases')} cases in ${part(all)} test files, among them ${endToEnd} in test/e2e. The last line counts their assertions.`,
  )
  if (ran.size < all.length)
    console.log('To run all files: npm run test:all. To also install the programs that some need, and to lint: .ci/run')
}

if (stress) keepProcessorsBusy()
const results = await runJobs(Array.from({ length: stress ?? 1 }, () => jobs).flat())
// The excluded runs do more work than CI, or do it under other conditions.
if (isWholeSuite && !(deep || timed || stress || process.env.NODE_V8_COVERAGE)) recordTimings(results)
if (options.results) writeFileSync(options.results, JSON.stringify(results))

const failures = results.filter(result => result.fail > 0).map(result => result.name)
const failed = [...new Set(failures)]
const withCount = name => `${name}: ${failures.filter(each => each === name).length} of ${stress} runs`
printList('Failed files', stress ? failed.map(withCount) : failed)
const script = timed ? 'run bench:targets' : deep ? 'run test:deep' : 'test'
if (failed.length > 0) console.log(`Run them again: npm ${script} -- ${stress ? `--stress ${stress} ` : ''}${failed.join(' ')}`)
printScope(results)
process.exitCode = printTotal(results)
