// Runs a command in a process group of its own, and measures it. The group is killed when the command ends, so that no process is left behind.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { resolve } from 'node:path'
import { text } from 'node:stream/consumers'

const root = resolve(import.meta.dirname, '../..')
/** The shell's `times` counts the CPU time of all descendants that their parents waited for. The trap lets the command clean up after SIGTERM. */
const measure = 'trap : TERM; "$@" 3>&-; status=$?; times >&3; exit $status'
const cleanUpMs = 30_000
const groups = new Set()
let isInterrupted = false
const untilExit = new Promise(() => {})
/** The CPU time of all commands that have ended. */
export let commandsCpuS = 0

function signalGroup(pid, signal) {
  try {
    process.kill(-pid, signal)
  } catch {
    // The group has no process left.
  }
}

/** Passes a signal on, because a terminal does not signal other process groups. Exits when the commands have cleaned up. */
function interrupt() {
  if (groups.size === 0) process.exit(1)
  isInterrupted = true
  for (const pid of groups) signalGroup(pid, 'SIGTERM')
  setTimeout(() => process.exit(1), cleanUpMs)
}
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, interrupt)
process.on('exit', () => groups.forEach(pid => signalGroup(pid, 'SIGKILL')))

/** `problem` is undefined if the command succeeded. `output` has both streams. With `isLive`, the output is printed instead. */
export async function runCommand(command, { env = process.env, timeoutS, isLive = false }) {
  if (isInterrupted) return untilExit
  const beganMs = performance.now()
  const stream = isLive ? 'inherit' : 'pipe'
  const child = spawn('sh', ['-c', measure, 'sh', ...command], {
    cwd: root,
    env,
    stdio: ['ignore', stream, stream, 'pipe'],
    detached: true,
  })
  groups.add(child.pid)
  const printed = { stdout: '', stderr: '', output: '' }
  for (const name of ['stdout', 'stderr']) {
    child[name]?.setEncoding('utf8').on('data', chunk => {
      printed[name] += chunk
      printed.output += chunk
    })
  }
  const [times, closed] = [text(child.stdio[3]), once(child, 'close')]
  let problem
  let timer = setTimeout(() => {
    problem = `it did not end within ${timeoutS} s`
    signalGroup(child.pid, 'SIGTERM')
    timer = setTimeout(() => signalGroup(child.pid, 'SIGKILL'), cleanUpMs)
  }, timeoutS * 1000)
  const [code, signal] = await once(child, 'exit')
  clearTimeout(timer)
  signalGroup(child.pid, 'SIGKILL')
  groups.delete(child.pid)
  if (isInterrupted) return groups.size === 0 ? process.exit(1) : untilExit
  // A process that has left the group may keep the pipes open.
  timer = setTimeout(() => [child.stdout, child.stderr].forEach(each => each?.destroy()), cleanUpMs)
  await closed
  clearTimeout(timer)
  if (code !== 0) problem ??= `it ended with ${signal ?? `exit code ${code}`}`
  const seconds = [...(await times).matchAll(/(\d+)m([\d.,]+)s/g)].map(([, m, s]) => m * 60 + Number(s.replace(',', '.')))
  const cpuS = seconds.reduce((sum, each) => sum + each, 0)
  commandsCpuS += cpuS
  return { ...printed, problem, elapsedS: (performance.now() - beganMs) / 1000, cpuS }
}
