/**
 * `isthmus dev`: runs two peered clusters in one process, ready in seconds, or one cluster with several servers. `--demo` walks through the
 * steps of peering or failover, and `--once` exits afterwards.
 */
import { InvalidArgumentError, type Command } from 'commander'
import { createLogger } from '../../../lib/log.ts'
import { UserError } from '../../../lib/user-error.ts'
import { say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { untilSignal } from '../../process/running.ts'
import { ownCommand } from './started-as.ts'

interface DevFlags {
  demo?: boolean
  once?: boolean
  secure?: boolean
  servers?: number
  logLevel: string
}

export function registerDev(program: Command, context: CliContext): void {
  program
    .command('dev')
    .description('Run two peered clusters with a web and an api app in one process')
    .option('--demo', 'walk through the four steps of cluster peering')
    .option('--servers <number>', 'instead, run one cluster with this many servers; needs etcd in the PATH', severalServers)
    .option('--once', 'exit when the clusters are ready, or after the steps of --demo')
    .option('--secure', 'with HTTPS and ACLs, as with "isthmus agent --secure"')
    .option('--log-level <level>', 'trace, debug, info, warn or err', 'err')
    .action(async (flags: DevFlags) => {
      if (flags.servers !== undefined) return runServers(flags.servers, flags, context)
      // These modules are imported only here, so that other commands do not load the control plane and the data plane.
      const { startDevClusters } = await import('./clusters.ts')
      const { peerQuietly, walkThrough, whatToTry } = await import('./walkthrough.ts')
      const isthmus = ownCommand(context.env['PATH'])
      const show = (line: string) => say(context, line)
      const start = async () => {
        const began = performance.now()
        const clusters = await startDevClusters(createLogger({ level: flags.logLevel }), context, flags.secure)
        try {
          show(`Two clusters are up, each with its own CA, catalog and store: east (web) and west (api)\n`)
          await (flags.demo ? walkThrough(clusters, show, isthmus) : peerQuietly(clusters))
          show(`Ready in ${((performance.now() - began) / 1000).toFixed(1)} s.`)
        } catch (error) {
          await clusters.close()
          throw error
        }
        return clusters
      }
      if (flags.once) {
        const clusters = await start()
        await clusters.close()
        return
      }
      await untilSignal(async () => {
        const clusters = await start()
        show(whatToTry(clusters, isthmus))
        return { stop: () => clusters.close() }
      })
    })
}

async function runServers(count: number, { demo, once, secure }: DevFlags, context: CliContext): Promise<void> {
  if (secure) throw new UserError('--secure cannot be combined with --servers; start servers with "isthmus agent --secure" for that')
  const { startDevServers } = await import('./servers.ts')
  const { reportLeaders, showFailover, whatToTryWith } = await import('./servers-story.ts')
  const isthmus = ownCommand(context.env['PATH'])
  const show = (line: string) => say(context, line)
  await untilSignal(async () => {
    const cluster = await startDevServers(count, context, show)
    try {
      show(`One cluster with ${count} servers, which share their data in etcd; ${await cluster.leader()} leads\n`)
      if (demo) await showFailover(cluster, show, isthmus)
    } catch (error) {
      await cluster.close()
      throw error
    }
    if (once) return { stop: () => cluster.close(), left: Promise.resolve() }
    show(whatToTryWith(cluster, isthmus))
    const reports = reportLeaders(cluster, show)
    return {
      async stop() {
        reports.close()
        await cluster.close()
      },
    }
  })
}

function severalServers(text: string): number {
  if (/^[2-9]$/.test(text)) return Number(text)
  throw new InvalidArgumentError('a number from 2 to 9.')
}
