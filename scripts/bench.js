// The entry point of all benchmarks: `npm run bench -- [list | all | NAME] [FLAGS]`. Without a name it runs `production`.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { benchmarks } from './benchmarks.js'

const root = new URL('..', import.meta.url)
const args = process.argv.slice(2)
const name = args[0] === undefined || args[0].startsWith('-') ? 'production' : args.shift()

let running
let isStopped = false
// A benchmark ends its own processes when it gets the signal.
for (const signal of ['SIGINT', 'SIGTERM']) {
  process.on(signal, () => {
    isStopped = true
    running?.kill(signal)
  })
}

/** Returns the exit code of the first command that fails, or 0. */
async function run({ commands }, flags) {
  for (const command of commands) {
    if (isStopped) return 130
    // Only the first command of a benchmark has flags.
    running = spawn(process.execPath, [...command.split(' '), ...(command === commands[0] ? flags : [])], { cwd: root, stdio: 'inherit' })
    const [code] = await once(running, 'exit')
    if (code !== 0) return code ?? 1
  }
  return 0
}

async function runAll() {
  const failed = []
  for (const [each, benchmark] of Object.entries(benchmarks)) {
    if (isStopped) break
    console.log(`\n## ${each}\n`)
    if ((await run(benchmark, [])) !== 0) failed.push(each)
  }
  if (failed.length > 0) console.error(`These benchmarks failed: ${failed.join(', ')}`)
  return failed.length > 0 ? 1 : 0
}

function refuse(text) {
  console.error(text)
  return 2
}

if (name === 'list') for (const [each, { what }] of Object.entries(benchmarks)) console.log(`${each.padEnd(16)}${what}`)
else if (name === 'all') process.exitCode = args.length > 0 ? refuse('"all" accepts no flags: name one benchmark instead') : await runAll()
else if (Object.hasOwn(benchmarks, name)) process.exitCode = await run(benchmarks[name], args)
else process.exitCode = refuse(`there is no benchmark "${name}"; "npm run bench -- list" shows them`)
