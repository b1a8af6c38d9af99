/**
 * Runs a proxy process in one of its roles: alone, as the successor of another process in a hot restart, as a supervisor with workers, or
 * as a worker. A successor takes over the listening sockets of its predecessor by name. Across hot restarts, only the first process
 * registers the service, and only the last deregisters it.
 */
import { InvalidArgumentError, Option, type Command } from 'commander'
import type { HostPort } from '../../lib/net/address.ts'
import { formatDuration } from '../../lib/duration.ts'
import { messageOf } from '../../lib/errors.ts'
import { visibleLines } from '../../lib/text/escaped-text.ts'
import { LogOutput } from '../../lib/output/log-output.ts'
import { createLogger, type Logger } from '../../lib/log.ts'
import { leaveStreamsNonBlocking } from '../../lib/output/standard-streams.ts'
import { UserError } from '../../lib/user-error.ts'
import { drainTimes } from '../../proxy/drain-times.ts'
import { quotaHandover } from '../../proxy/quotas/quota-handover.ts'
import { InheritedSockets, takeInherited } from '../../proxy/sockets/inherited.ts'
import type { SocketSource } from '../../proxy/sockets/listening-sockets.ts'
import type { ProcessProxy } from '../../proxy/proxy-base.ts'
import { parseLoopback } from '../address.ts'
import { durationMs } from '../command.ts'
import { withStartingAgent } from './absent-agent.ts'
import { PidFile } from './pid-file.ts'
import { Predecessors } from './predecessors.ts'
import { usableProcessors } from './processors.ts'
import { untilSignal } from './running.ts'
import type { Registration } from '../../registration/registration.ts'
import { ServiceManager } from './service-manager.ts'
import { endsWithContainer, reportReady, reportStarted, startSuccessor, takeRole, type Successor } from './successor.ts'
import { Supervisor } from './supervisor.ts'
import { runWorker } from './worker.ts'

export interface ProxyFlags {
  admin?: HostPort
  cacheDir?: string
  cachedPlan?: boolean
  drainTime: number
  restartDrainTime: number
  workers: number
  pidFile?: string
  logLevel: string
}

export interface ProxyJob {
  /** The proxy's name in status messages, such as `sidecar web-sidecar-proxy`. */
  name: string
  /** Set if the proxy registers its own service. */
  registration?: Registration | undefined
  /** Called in the first process before it registers the service. `inherited` has the names of the listening sockets that it inherited. */
  begin?(inherited: ReadonlySet<string>): Promise<void>
  /** Called in a successor once its predecessor has been told to stop accepting. */
  tookOver?(): void
  start(sockets: SocketSource, admin: HostPort | undefined, logger: Logger, refusesCallers?: () => boolean): Promise<ProcessProxy>
}

const maxWorkers = 128
const maxDrainMs = 86_400_000
/** Time that the service manager is asked to allow for the exit, in addition to the drain time. */
const endingMs = 10_000

/** Adds the flags that `isthmus sidecar` and `isthmus gateway` share. */
export function withProxyFlags(command: Command): Command {
  const drainMs = endsWithContainer() ? drainTimes.inContainerMs : drainTimes.drainMs
  return command
    .option('--admin <address>', 'loopback host:port for /ready, /metrics and /plan', parseLoopback)
    .option(
      '--cache-dir <dir>',
      'directory that caches the configuration, certificate and key (mode 0600), to start while the agent is down',
    )
    .option('--no-cached-plan', 'wait for the agent, instead of starting with the configuration in --cache-dir')
    .addOption(drainOption('--drain-time <duration>', 'time to drain requests and connections after SIGTERM', drainMs))
    .addOption(
      drainOption('--restart-drain-time <duration>', 'time to drain the old process after a hot restart (SIGUSR2)', drainTimes.handOverMs),
    )
    .option('--workers <n>', 'number of processes that share the listening sockets; auto: one for each usable processor', workerCount, 1)
    .option('--pid-file <file>', 'write the id of the serving process to this file')
    .option('--log-level <level>', 'trace, debug, info, warn or err', 'info')
}

/**
 * Returns true if this process gets listening sockets from a predecessor, a supervisor or systemd. Its ports are then expected to be in
 * use.
 */
export function inheritsSockets(): boolean {
  return takeRole({ ...process.env }, process.connected) !== 'first' || process.env['LISTEN_PID'] === String(process.pid)
}

export async function runProxy(flags: ProxyFlags, job: ProxyJob): Promise<void> {
  const role = takeRole(process.env, process.connected)
  if (role === 'orphan') throw new UserError('this process is a worker whose supervisor has exited')
  leaveStreamsNonBlocking()
  const logger = createLogger({ level: flags.logLevel })
  if (role === 'worker')
    return runWorker((sockets, refuses) => job.start(sockets, undefined, logger, refuses), flags.drainTime, flags.restartDrainTime)
  const isSuccessor = role === 'successor'
  if (isSuccessor) reportStarted()
  const inherited = takeInherited(process.env, process.pid, isSuccessor)
  const predecessors = new Predecessors(inherited)
  let quotas: Pick<typeof quotaHandover, 'reportTo' | 'receive'> = quotaHandover
  predecessors.onUsage = report => quotas.receive(report)
  const pidFile = new PidFile(flags.pidFile, logger)
  const manager = new ServiceManager(process.env, { logger, isSuccessor })
  const start = async () => {
    try {
      return await startProxy()
    } catch (error) {
      pidFile.restore()
      throw error
    }
  }
  const { registration } = job
  const startProxy = async () => {
    if (!isSuccessor) {
      pidFile.write()
      await job.begin?.(new Set(inherited.keys()))
      if (registration)
        await withStartingAgent(() => registration.begin(logger), { cacheDir: flags.cacheDir, say: text => logger.warn(text) })
    } else await registration?.takeOver?.(logger)
    const sockets = new InheritedSockets(inherited, isSuccessor)
    const { report, isAppDownUnreported: refusesCallers } = registration ?? {}
    const proxy =
      flags.workers > 1
        ? await Supervisor.start({ count: flags.workers, inherited, sockets, admin: flags.admin, report, refusesCallers, logger })
        : await job.start(sockets, flags.admin, logger, refusesCallers)
    if (proxy instanceof Supervisor) quotas = proxy.quotas
    let ending = false
    // A successor owns the registration only once it serves. If it is stopped earlier, it must not deregister its predecessor's service.
    let ownsRegistration = !isSuccessor
    const serving = new AbortController()
    registration?.hurry?.('proxy', serving.signal)
    const announce = async () => {
      await proxy.serving()
      serving.abort()
      ownsRegistration = true
      pidFile.write()
      // Use `LogOutput`, which drops the line if the reader of standard output has stalled. A queued write would keep the process from
      // exiting.
      new LogOutput(1).write(visibleLines(`==> ${job.name} is running${proxy.admin ? `, admin on port ${proxy.admin.port}` : ''}\n`))
      // Notify the service manager before the predecessor is allowed to exit. Otherwise the manager would treat that exit as the end of the
      // service.
      await manager.ready(`${job.name} is ready`)
      reportReady(isSuccessor)
      if (isSuccessor) job.tookOver?.()
    }
    announce().catch((error: unknown) => {
      if (ending) return
      logger.error({ error: messageOf(error) }, 'proxy failed to start; exiting')
      pidFile.restore()
      process.exit(1)
    })
    let successor: Successor | undefined
    let replaced = false
    const close = async () => {
      pidFile.remove()
      await proxy.close()
    }
    let deregistered: Promise<void> | undefined
    const deregister = async () => (deregistered ??= ownsRegistration && !replaced ? registration?.end() : undefined)
    let onStop!: () => void
    return {
      left: new Promise<void>(resolve => (onStop = resolve)),
      async stop() {
        ending = true
        successor?.cancel()
        void manager.stopping(flags.drainTime + endingMs)
        serving.abort()
        const isLast = ownsRegistration && !replaced
        // Deregister before draining, so that local and peered callers stop using this proxy first, unless they have no other.
        const leftMs = (isLast && registration ? await proxy.beginDrain?.(flags.drainTime) : undefined) ?? flags.drainTime
        if (!ownsRegistration) await registration?.handedOver?.()
        await deregister()
        if (isLast) predecessors.stop()
        await proxy.drain(leftMs)
        await close()
      },
      abandon: deregister,
      // There is nothing to reload: a proxy logs to standard error, and gets its configuration from the agent.
      reload: () => Promise.resolve(),
      async replace() {
        if (endsWithContainer()) {
          logger.error(
            'SIGUSR2 ignored: this process is the main process of a container, which would exit with it; start another container instead',
          )
          return undefined
        }
        proxy.setRestarting?.(true)
        await manager.reloading()
        const descriptors = new Map([...proxy.descriptors(), ...predecessors.descriptors()])
        successor = startSuccessor(descriptors, logger, { isManaged: manager.isNotified, onStop })
        quotas.reportTo(successor.sendUsage)
        replaced = await successor.ready
        if (!replaced) {
          quotas.reportTo(undefined)
          proxy.setRestarting?.(false)
          await manager.ready(`${job.name} is ready; the hot restart failed`)
          return undefined
        }
        await registration?.handedOver?.()
        predecessors.release()
        manager.leave()
        return async () => {
          await proxy.handOver(flags.restartDrainTime)
          ending = true
          await close()
        }
      },
    }
  }
  await untilSignal(start, { isService: true })
}

/** Declares a flag for a drain time. The help shows the default with a unit, because a bare number would mean seconds. */
export function drainOption(flags: string, what: string, defaultMs: number): Option {
  return new Option(flags, what).argParser(drainTime).default(defaultMs, formatDuration(defaultMs))
}

function drainTime(text: string): number {
  const ms = durationMs(text)
  if (ms > maxDrainMs) throw new InvalidArgumentError('write at most 24h.')
  return ms
}

function workerCount(text: string): number {
  const count = text === 'auto' ? usableProcessors() : Number(text)
  if (!Number.isInteger(count) || count < 1 || count > maxWorkers)
    throw new InvalidArgumentError(`write a number from 1 to ${maxWorkers}, or auto.`)
  if (count > 1 && process.platform === 'win32')
    throw new UserError('--workers is not supported on Windows, where processes cannot share sockets')
  return count
}
