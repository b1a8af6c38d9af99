/**
 * The entry point of `isthmus up --foreground`. This process lives as long as the host, so it loads only what supervises the processes. A
 * child runs the command itself, asks for the processes that it needs (parent-supervisor.ts), and exits. If the child claims no data
 * directory, as for `--help` or a host that runs already, this process exits with it.
 */
import { spawn, type ChildProcess, type StdioOptions } from 'node:child_process'
import { once } from 'node:events'
import { constants } from 'node:os'
import { messageOf } from '../../../lib/errors.ts'
import { ownAgents } from '../../../lib/host/own-agents.ts'
import { whileStarting } from '../../../lib/host/starting-host.ts'
import { setBlocking } from '../../../lib/node-internals/handles.ts'
import { processContext } from '../../context.ts'
import { inheritedDescriptors } from '../../process/inherited-descriptors.ts'
import { untilSignal, type RunningCommand } from '../../process/running.ts'
import { Foreground, isDetached } from './foreground.ts'
import { hideHookUrls } from './hook-arguments.ts'
import { HostDirectory, roles } from './host-directory.ts'
import { type StepsReply, type StepsRequest, stepsVariable } from './steps-channel.ts'

/** A flag may name one of these, as in `--accept <(…)`. */
const descriptors = inheritedDescriptors()
const context = processContext()
let foreground: Foreground | undefined

/** The child has its own process group, so that it gets a terminal's signal only once, from this process. */
function startSteps(): ChildProcess {
  const passed = Array.from({ length: Math.max(2, ...descriptors) + 1 }, (_, fd) => (fd <= 2 || descriptors.includes(fd) ? fd : 'ignore'))
  const stdio: StdioOptions = [...passed, 'ipc']
  const env = { ...process.env, [stepsVariable]: '1' }
  return spawn(process.execPath, [...process.execArgv, ...process.argv.slice(1)], { argv0: process.argv0, env, stdio, detached: true })
}

async function perform(request: StepsRequest, stopped: AbortSignal): Promise<void> {
  if (request.action === 'claim') {
    stopped.throwIfAborted()
    foreground = new Foreground(new HostDirectory(request.directory), context)
    await foreground.claim()
  } else if (request.action === 'keepNames') await foreground!.keepNames(request.isWanted)
  else if (request.action === 'stop') await foreground!.stop()
  else await foreground![request.action](request.role)
}

async function start(stopped: AbortSignal): Promise<RunningCommand> {
  const steps = startSteps()
  hideHookUrls()
  steps.on('message', (request: StepsRequest) => {
    void perform(request, stopped)
      .then(() => undefined, messageOf)
      .then(error => {
        const reply: StepsReply = { running: roles.filter(role => foreground?.isRunning(role)), ...(error !== undefined && { error }) }
        // A child that has been killed needs no reply.
        steps.send(reply, () => {})
      })
  })
  stopped.addEventListener('abort', () => {
    steps.kill()
    void foreground?.stop()
  })
  const [code, signal] = (await once(steps, 'exit')) as [number, null] | [null, NodeJS.Signals]
  // A child leaves the pipes that it shares in blocking mode, in which a stalled reader of the output would block this process.
  for (const stream of [process.stdout, process.stderr]) if (!stream.isTTY) setBlocking(stream, false)
  if (signal !== null && !stopped.aborted) context.stderr.write(`The steps of "isthmus up" were ended by ${signal}. Repeat the command.\n`)
  process.exitCode = code ?? (stopped.aborted && foreground ? 0 : 128 + constants.signals[signal])
  return foreground && code === 0 ? foreground.started() : { stop: () => Promise.resolve(), left: Promise.resolve() }
}

/**
 * The child needs a moment to start, in which a command of this user would find no agent and fail. If another agent runs, commands do not
 * wait yet, because one of them may feed `--accept`.
 */
function startMarked(stopped: AbortSignal): Promise<RunningCommand> {
  const home = context.env['HOME']
  return ownAgents(home).length > 0 ? start(stopped) : whileStarting(home, () => start(stopped))
}

void untilSignal(startMarked, { isService: isDetached() })
  .finally(() => foreground?.stop())
  .catch((error: unknown) => {
    context.stderr.write(`${messageOf(error)}\n`)
    process.exitCode = 1
  })
