/**
 * `isthmus run`: runs a program with its sidecar, for containers and single programs. The program is either a service, or client-only: it
 * makes calls but registers no instance. It starts once its upstreams are reachable. Shutdown first drains inbound calls, then stops the
 * program, and stops the sidecar last, so that the program can make calls until it exits.
 */
import type { Command } from 'commander'
import { constants } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { hostPort, type HostPort } from '../../../lib/net/address.ts'
import { messageOf } from '../../../lib/errors.ts'
import { visible, visibleLines } from '../../../lib/text/escaped-text.ts'
import { LogOutput } from '../../../lib/output/log-output.ts'
import { createLogger, parseLogLine, type Logger } from '../../../lib/log.ts'
import { UserError } from '../../../lib/user-error.ts'
import { whileAlive } from '../../../lib/while-alive.ts'
import type { RunningSidecar, Sidecar } from '../../../proxy/sidecar.ts'
import { parseLoopback } from '../../address.ts'
import { withStartingAgent } from '../../process/absent-agent.ts'
import { Child } from '../../process/child.ts'
import { agentCommand } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { drainOption } from '../../process/proxy-process.ts'
import { chooseRegistration } from '../../../registration/choose.ts'
import { clientOnly } from '../../../registration/client-only.ts'
import { startPortBroker } from '../../../in-process/port-broker.ts'
import { withNameFlags, type NameFlags } from '../../name-flags.ts'
import { portVariable, proxyEnvironment, proxyPorts } from '../../process/child-environment.ts'
import { GroupSignals, hasTerminal } from '../../process/group-signals.ts'
import { withShellSetUp } from '../../process/shell-set-up.ts'
import { withPlaceFlags } from '../../place-flags.ts'
import { applyServiceDefaults, serviceSource, withServiceFlags, type ServiceFlags } from '../../service-flags.ts'
import { proxyNodeVariable } from '../../../registration/node-registration.ts'
import type { Registration, PlaceFlags } from '../../../registration/registration.ts'
import { canListen } from '../../../registration/service-file.ts'
import { noteForeignListener } from '../../../lib/dial/loopback.ts'

interface RunFlags extends PlaceFlags, NameFlags, ServiceFlags {
  admin?: HostPort
  drainTime: number
  logLevel: string
}

/** Signals that stop the program, after inbound calls have drained. */
const endSignals = ['SIGTERM', 'SIGINT', 'SIGQUIT'] as const
/** Signals that are only forwarded to the program. */
const otherSignals = ['SIGHUP', 'SIGUSR1', 'SIGUSR2', 'SIGWINCH', 'SIGALRM', 'SIGCONT'] as const
/** Time limit for deregistering, so that an unreachable server does not use up the time left for the shutdown. */
const deregisterMs = 2000
/** The default drain time. Container runtimes kill after 10 s, and the program also needs time to exit. */
const drainMs = 5000
/** After the program exits by itself, its sidecar refuses calls for up to this long, so that callers retry them at another instance. */
const refusingMs = 2000
const warningDelayMs = 10_000
const pollMs = 200

export function registerRun(program: Command, context: CliContext): void {
  const command = agentCommand<RunFlags>(program, 'run', 'Run a program with its sidecar', context, async call => {
    const { client, flags, args } = call
    if ((flags.service === undefined) === (flags.as === undefined) || args.length === 0)
      throw new UserError(
        'Write it as: isthmus run --service FILE -- PROGRAM ARGUMENTS; or with --as NAME, and --port PORT if the program also serves',
      )
    const service = serviceSource(flags)
    // From here on, `as` is set only for a client-only program, which makes calls but registers no instance.
    const as = service === undefined ? flags.as : undefined
    if (as !== undefined && (flags.node ?? flags.address) !== undefined)
      throw new UserError('--node and --address need --service FILE or --port PORT')
    if (flags.as !== undefined) flags.httpProxy ??= { host: '127.0.0.1', port: 0 }
    const registration =
      as === undefined
        ? await chooseRegistration({ file: service!, kind: 'sidecar', runsApp: true }, flags, client, context)
        : clientOnly(as, client)
    const { app } = registration
    if (app !== undefined && !(await canListen(app.host, app.port)))
      throw new UserError(
        `${hostPort(app.host, app.port)}, the port of the service, is in use: another program would get its calls; stop that first`,
      )
    if (app !== undefined && !(await canListen('::1', app.port))) noteForeignListener(app.port)
    await applyServiceDefaults(call)
    const code = await whileAlive(new Run(registration, { ...flags, as }, args, context).end())
    // Re-raise SIGINT, because a shell stops its loop or script only if the command itself was killed by the signal.
    if (as !== undefined && code === exitCode('SIGINT')) process.removeAllListeners('SIGINT').kill(process.pid, 'SIGINT')
    if (code !== 0) throw new UserError('', code)
  })
    .argument('[child...]', 'program to run, with its arguments')
    .option('--service <file>', 'file that defines the service, as for "isthmus services register"')
    .option('--as <name>', 'instead of --service: call other services by name as this service; without --port, no instance is registered')
  withPlaceFlags(withNameFlags(withServiceFlags(command), { hasChild: true }))
    .option(
      '--admin <address>',
      'loopback host:port for /ready, /metrics and /plan; without a local agent, also for TTL check updates',
      parseLoopback,
    )
    .option(
      '--cache-dir <dir>',
      'directory that caches the configuration, certificate and key (mode 0600), to start while the server is down',
    )
    .addOption(drainOption('--drain-time <duration>', 'time to drain requests before signalling the program', drainMs))
    .option('--log-level <level>', 'sidecar log level: trace, debug, info, warn or err', 'warn')
}

class Run {
  readonly #registration: Registration
  readonly #flags: RunFlags
  readonly #args: readonly string[]
  readonly #context: CliContext
  /** Writes logs to standard error. `context.stderr` is not used, because its writes block once the program shares the descriptor. */
  readonly #output = new LogOutput(2, readable)
  readonly #logger: Logger
  readonly #asked: Promise<NodeJS.Signals>
  #child: Child | undefined
  /** Set if a client-only program runs in this process's process group, where it gets the terminal's signals directly. */
  #groupSignals: GroupSignals | undefined
  #signal: NodeJS.Signals | undefined
  #wasSignalled = false
  #deregistered: Promise<unknown> | undefined

  constructor(registration: Registration, flags: RunFlags, args: readonly string[], context: CliContext) {
    this.#registration = registration
    this.#flags = flags
    this.#args = args
    this.#context = context
    this.#logger = createLogger({ level: flags.logLevel, stream: this.#output })
    this.#asked = new Promise(resolve => {
      for (const signal of endSignals) {
        process.on(signal, () => {
          if (flags.as !== undefined && this.#child) {
            this.#wasSignalled = true
            // A client-only program has no inbound calls to drain.
            return void this.#forwardOnce(signal, this.#child)
          }
          // A second signal goes to the program at once, without waiting for the drain.
          if (this.#signal !== undefined) this.#child?.kill(signal)
          this.#signal ??= signal
          resolve(signal)
        })
      }
    })
    for (const signal of otherSignals) process.on(signal, () => this.#child?.forward(signal))
    // pm2 passes its settings in the environment.
    if (context.env['treekill'] === 'true')
      this.#say(
        'pm2 will stop the program before its callers have left; set treekill: false (--no-treekill), and a kill_timeout above --drain-time',
      )
  }

  /** Forwards a signal unless the terminal has already sent it to the program. The program may survive the signal, as psql does on Ctrl-C. */
  async #forwardOnce(signal: NodeJS.Signals, child: Child): Promise<void> {
    if (signal === 'SIGTERM' || !(await this.#groupSignals?.reachedGroup())) child.forward(signal)
  }

  /** Resolves with the exit code of the program. */
  async end(): Promise<number> {
    const { cacheDir, admin, httpProxy, upstream: localPorts } = this.#flags
    const registration = this.#registration
    const isEnding = () => this.#signal !== undefined
    await withStartingAgent(() => registration.begin(this.#logger), { cacheDir, say: text => this.#say(text), isEnding })
    // The sidecar is imported only here, so that other commands start faster.
    const proxy = await import('../../../proxy/sidecar.ts')
    const { proxyId, agent, report, isAppDownUnreported: refusesCallers } = registration
    const onUnknown = () => registration.again()
    try {
      const sidecar = new proxy.Sidecar({
        proxyId,
        agent,
        admin,
        cacheDir,
        remembersCluster: true,
        logger: this.#logger,
        report,
        onUnknown,
        refusesCallers,
        httpProxy,
        formerProxies: proxyPorts(this.#context.env),
        localPorts,
        runsApp: true,
      })
      try {
        await sidecar.start()
        return await this.#withSidecar(sidecar)
      } finally {
        await sidecar.close()
      }
    } finally {
      await this.#deregister()
    }
  }

  #deregister(): Promise<unknown> {
    this.#deregistered ??= Promise.race([this.#registration.end(), delay(deregisterMs, undefined, { ref: false })])
    return this.#deregistered
  }

  async #withSidecar(sidecar: Sidecar): Promise<number> {
    const ready = new AbortController()
    this.#registration.hurry?.('proxy', ready.signal)
    const early = await Promise.race([this.#asked, this.#ready(sidecar)])
    ready.abort()
    if (early !== undefined) return exitCode(early)
    // This variable passes the proxy's node to workers and to the successor of a hot restart. `isthmus run` has neither, and the program
    // must not inherit the variable.
    delete process.env[proxyNodeVariable]
    const env = await this.#environment(sidecar)
    if (this.#signal !== undefined) return exitCode(this.#signal)
    // A program in its own process group cannot read the terminal, so it gets its own group only if it has no terminal to read. A service
    // otherwise needs its own group, so that Ctrl-C does not kill it before its inbound calls have drained.
    const ownGroup = this.#flags.as === undefined ? !process.stdin.isTTY : !hasTerminal()
    const options = { shell: false, env, stdin: 'inherit', ownGroup, descriptors: this.#context.descriptors } as const
    const child = (this.#child = new Child(withShellSetUp(this.#args, this.#context), options, this.#context))
    if (this.#flags.as !== undefined && !ownGroup) this.#groupSignals = new GroupSignals()
    child.guard()
    if (this.#flags.as === undefined) await this.#serve(sidecar, child)
    const end = await child.exited
    // Stop the background processes of a service, because they would keep its port open. The background jobs of a client-only script (one
    // that registers no instance) keep running, unless a signal ended the script.
    if (this.#flags.as === undefined || this.#wasSignalled) await child.stop()
    else if (child.hasLeftProcesses)
      this.#say(
        'the program has left processes in the background. Their calls through its proxy settings will fail; to avoid that, end it with "wait"',
      )
    // After a signal, the callers have had their drain time, and the next instance is waiting for this exit.
    await (this.#signal === undefined ? sidecar.idle(this.#flags.drainTime) : sidecar.flushed(this.#flags.drainTime))
    if (child.pid === undefined) this.#say(end.problem!)
    return end.code
  }

  async #environment(sidecar: Sidecar): Promise<Record<string, string>> {
    const { httpProxy, upstream = new Map<string, number>(), as } = this.#flags
    const { resolver } = sidecar
    const env: Record<string, string> = {}
    const subscribe = async (name: string) => {
      env[portVariable(name)] = String(sidecar.port(name))
      const found = await resolver.resolve(name)
      if (!('reason' in found)) return
      // A service may start before its upstreams, so an unresolved upstream is an error only for a client-only program.
      if (as === undefined) this.#say(found.text)
      else throw new UserError(`isthmus: ${found.text}`)
    }
    await Promise.all([...upstream.keys()].map(subscribe))
    if (httpProxy === undefined) return env
    const proxies = proxyEnvironment(httpProxy.host, name => sidecar.port(name), resolver.self!, this.#context.env)
    return { ...env, ...proxies, ...(await startPortBroker(resolver)).env }
  }

  /** Waits until the program exits or a signal arrives. Then deregisters the service, drains inbound calls, and forwards the signal. */
  async #serve(sidecar: RunningSidecar, child: Child): Promise<void> {
    const over = new AbortController()
    void this.#tellWhenServing(sidecar, over.signal)
    const first = await Promise.race([child.exited, this.#asked])
    over.abort()
    const { drainTime } = this.#flags
    const leftMs = typeof first === 'string' ? await Promise.race([sidecar.beginInboundDrain(drainTime), child.exited.then(() => 0)]) : 0
    await this.#deregister()
    if (typeof first === 'string') {
      await Promise.race([sidecar.drainInbound(leftMs), child.exited])
      // Close the remaining inbound connections. If no server is reachable, callers have not learned of the deregistration, and would keep
      // the program busy.
      await sidecar.endInbound(0)
      // On a terminal, the program has already received the keyboard's SIGINT, so send SIGTERM instead of a second one.
      child.forward(first === 'SIGINT' && process.stdin.isTTY ? 'SIGTERM' : first)
    } else await sidecar.drainInbound(Math.min(refusingMs, drainTime))
  }

  /** Resolves when the sidecar is serving. If it is not ready in time, prints why and keeps waiting, or throws for a client-only program. */
  async #ready(sidecar: RunningSidecar): Promise<undefined> {
    await sidecar.ready().catch(async (error: unknown) => {
      if (this.#signal !== undefined) return
      if (this.#flags.as !== undefined) {
        const problem = await this.#registration.problem()
        const advice =
          problem && !this.#flags.cacheDir ? '\nWith --cache-dir, a program that has run before also starts during an outage.' : ''
        throw new UserError(`isthmus: cannot call as ${this.#flags.as}: ${problem ?? messageOf(error)}${advice}`)
      }
      this.#say(`the program starts when its sidecar is ready: ${messageOf(error)}`)
      return sidecar.serving()
    })
    return undefined
  }

  async #tellWhenServing({ partition }: RunningSidecar, until: AbortSignal): Promise<void> {
    const { proxyId } = this.#registration
    const beganMs = performance.now()
    let isTold = false
    this.#registration.hurry?.('app', until)
    while (!until.aborted) {
      const problem = await this.#registration.problem().catch(messageOf)
      if (until.aborted) return
      if (problem === undefined)
        return this.#say(
          `${proxyId} is ready, registered with ${this.#registration.place}${partition ? `, in the partition ${partition}` : ''}`,
        )
      if (!isTold && performance.now() - beganMs > warningDelayMs) {
        this.#say(`the program gets no calls yet: ${problem}`)
        isTold = true
      }
      await delay(pollMs)
    }
  }

  #say(text: string): void {
    this.#output.write(visibleLines(`isthmus: ${text}\n`))
  }
}

function exitCode(signal: NodeJS.Signals): number {
  return 128 + constants.signals[signal]
}

/** Formats a log line of the sidecar as plain text, to appear among the program's own output. */
function readable(line: string): string {
  const parsed = parseLogLine(line)
  if (!parsed) return line
  const facts = Object.entries(parsed.fields).map(([key, value]) => `${key}=${typeof value === 'string' ? value : JSON.stringify(value)}`)
  return `isthmus: ${parsed.level}: ${visible(parsed.msg)}${facts.length > 0 ? ` (${visible(facts.join(', '))})` : ''}\n`
}
