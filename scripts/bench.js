// The entry point of all benchmarks: `npm run bench -- [list | all | NAME] [FLAGS]`. Without a name it runs `quick`.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { missingPrerequisites } from '../dist/bench/machine/prerequisites.js'
import { benchmarks } from './benchmarks.js'

// The PATH of a user often lacks the folders of servers and network tools, in which `which` also looks.
process.env.PATH += ':/usr/sbin:/usr/local/sbin'
const root = new URL('..', import.meta.url)
const args = process.argv.slice(2)
// Only `production` has the parts that --only selects.
const defaultName = args.some(each => /^--only(?:=|$)/.test(each)) ? 'production' : 'quick'
const name = args[0] === undefined || args[0].startsWith('-') ? defaultName : args.shift()

let running
let isStopped = false
// A benchmark ends its own processes when it gets the signal.
for (const signal of ['SIGINT', 'SIGTERM']) {
  process.on(signal, () => {
    isStopped = true
    running?.kill(signal)
  })
}

/** Returns the exit code of the first command that fails, or 0. Every other code comes with a reason. */
async function run(benchmark, flags) {
  const { commands, needs } = benchmarks[benchmark]
  const missing = flags.includes('--help') ? [] : missingPrerequisites(needs.split(' ').filter(Boolean))
  if (missing.length > 0) return refuse([`The benchmark ${benchmark} cannot run here. It needs:`, ...missing].join('\n  '))
  for (const command of commands) {
    if (isStopped) return 130
    // Only the first command of a benchmark has flags.
    running = spawn(process.execPath, [...command.split(' '), ...(command === commands[0] ? flags : [])], { cwd: root, stdio: 'inherit' })
    const [code, signal] = await once(running, 'exit')
    if (code === 0) continue
    if (isStopped) return 130
    console.error(`The benchmark ${benchmark} ${signal ? `was killed by ${signal}` : `exited with ${code}`}.`)
    return code ?? 1
  }
  return 0
}

async function runAll() {
  const failed = []
  for (const each of Object.keys(benchmarks)) {
    if (isStopped) break
    console.log(`\n## ${each}\n`)
    if ((await run(each, [])) !== 0) failed.push(each)
  }
  if (failed.length > 0) console.error(`These benchmarks failed: ${failed.join(', ')}`)
  return failed.length > 0 ? 1 : 0
}

function list() {
  for (const [each, { what, needs }] of Object.entries(benchmarks)) {
    const others = needs.split(' ').filter(need => need !== '' && need !== 'linux')
    const shown = others.some(need => ['namespaces', 'wan'].includes(need)) ? 'root' : others.join(' and ')
    console.log(`${each.padEnd(16)}${what}${shown && `; needs ${shown}`}`)
  }
}

function refuse(text) {
  console.error(text)
  return 2
}

if (name === 'list') list()
else if (name === 'all') process.exitCode = args.length > 0 ? refuse('"all" accepts no flags: name one benchmark instead') : await runAll()
else if (Object.hasOwn(benchmarks, name)) process.exitCode = await run(name, args)
else process.exitCode = refuse(`there is no benchmark "${name}"; "npm run bench -- list" shows them`)
