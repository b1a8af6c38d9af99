/** `isthmus load`: sends HTTP or gRPC requests to a service or a URL, reports their latency, and fails if any of them failed. */
import type { Command } from 'commander'
import { hostPort } from '../../../../lib/net/address.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { agentCommand, checkFormat, say, type AgentCall } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { connectError } from '../../../poll.ts'
import { interruption } from '../../../process/interruption.ts'
import type { Target } from './connection.ts'
import { openDestination } from './destination.ts'
import { limits, withLoadFlags, type Flags } from './flags.ts'
import type { Http2Target } from './http2-streams.ts'
import { closedLoop, openLoop } from './loops.ts'
import { Recorder, type LoadReport } from './recorder.ts'
import { failureText, progressLine, reportText } from './report-text.ts'
import { readBody, targetOf } from './request.ts'

const defaultDurationMs = 10_000
const closedLoopConnections = 64
/** An open loop keeps its rate only while it has a free connection or stream for each due request. */
const openLoopInFlight = 1000
const progressMs = 1000
const interruptedCode = 130

export function registerLoad(program: Command, context: CliContext): void {
  const summary = 'Send HTTP or gRPC requests to a service, and report throughput and latency'
  const command: Command = agentCommand<Flags>(program, 'load', summary, context, call => load(call, command))
  command.argument('[target]', 'SERVICE@PEER or a local SERVICE, optionally followed by /PATH; or an http:// URL, also with a mesh name')
  withLoadFlags(command)
}

async function load(call: AgentCall<Flags>, command: Command): Promise<void> {
  const { flags, context } = call
  checkFormat(flags.format)
  if (flags.pacing !== undefined && flags.rate === undefined) throw new UserError('--pacing needs a rate; add for example --rate 100')
  const body = await readBody(flags, context)
  const destination = await openDestination(call, command)
  try {
    await loadTarget(targetOf(destination, flags, body), body?.length ?? 0, call)
  } finally {
    await destination.close()
  }
}

async function loadTarget(target: Target | Http2Target, requestBytes: number, { flags, context }: AgentCall<Flags>): Promise<void> {
  const { host, port } = target
  const connections = connectionsOf(target, flags)
  const refusal = await connectError({ host, port })
  if (refusal !== undefined)
    throw new UserError(
      `Nothing answers at ${hostPort(host, port)} (${refusal}). Check the port, and that its sidecar runs: isthmus status`,
    )
  const { signal, close } = interruption()
  // A second signal ends the process without waiting for the in-flight requests.
  signal.addEventListener('abort', close)
  const report = await sendLoad(target, { ...flags, connections }, signal, context).finally(close)
  say(context, flags.json || flags.format === 'json' ? JSON.stringify(report) : reportText(report, requestBytes))
  if (report.errors > 0) throw new UserError(failureText(report))
  if (signal.aborted) throw new UserError('', interruptedCode)
}

function connectionsOf(target: Target | Http2Target, flags: Flags): number {
  const streams = 'streams' in target ? target.streams : 1
  const byDefault = flags.rate === undefined ? closedLoopConnections : Math.ceil(openLoopInFlight / streams)
  const connections = flags.connections ?? Math.min(byDefault, flags.requests ?? Infinity)
  if (connections * streams > limits.inFlight)
    throw new UserError(
      `${connections} connections of ${streams} streams exceed ${limits.inFlight} requests. Lower --connections or --streams`,
    )
  return connections
}

function sendLoad(
  target: Target | Http2Target,
  { rate, pacing, connections, requests, duration, warmUp: warmUpMs, silent }: Flags & { connections: number },
  signal: AbortSignal,
  { stderr }: CliContext,
): Promise<LoadReport> {
  const recorder = new Recorder()
  let shown = { label: warmUpMs ? 'warm-up, ' : '', recorder: warmUpMs ? new Recorder() : recorder, startMs: performance.now() }
  const show = (line: string) => silent || stderr.write(`${line}\n`)
  const progress = setInterval(() => show(shown.label + progressLine(shown.recorder, performance.now() - shown.startMs)), progressMs)
  const onEnd = (): void => {
    show(`warm-up ended: ${shown.recorder.requests} requests, ${shown.recorder.errors} failed; they are not in the report`)
    shown = { label: '', recorder, startMs: performance.now() }
    progress.refresh()
  }
  const warmUp = warmUpMs ? { durationMs: warmUpMs, recorder: shown.recorder, onEnd } : undefined
  const durationMs = duration ?? (requests === undefined ? defaultDurationMs : Infinity)
  const options = { connections, durationMs, requests, warmUp, recorder, signal }
  const running = rate === undefined ? closedLoop(target, options) : openLoop(target, { ...options, rate, pacing })
  return running.finally(() => clearInterval(progress))
}
