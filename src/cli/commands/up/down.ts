/** `isthmus down`: stops what `isthmus up` has started. With --purge, it also ends the partnerships and deletes the host's data. */
import type { Command } from 'commander'
import { statSync } from 'node:fs'
import { rm, rmdir } from 'node:fs/promises'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { apiPath } from '../../../api-client/api-path.ts'
import { messageOf } from '../../../lib/errors.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import { knownClusterFile } from '../../../proxy/control/known-cluster.ts'
import { ownCacheDirectory } from '../../../proxy/control/own-cache.ts'
import { offboardPath } from '../../../wire/sharing/access-report.ts'
import { say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { isMissing } from '../../known-names.ts'
import { poll } from '../../poll.ts'
import { dataDirFlag, demandRoot, findHost } from './find-host.ts'
import { Foreground } from './foreground.ts'
import type { Host } from './host.ts'
import { endNames, hasNames } from './names/keeper.ts'
import type { Runner } from './runner.ts'
import { demandStopped } from './supervised.ts'
import { installedDirectory, Systemd } from './systemd.ts'
import { leaveCluster } from './join.ts'

/** How long peers get to reconnect to a host that was down. */
const reconnectMs = 15_000

export function registerDown(program: Command, context: CliContext): void {
  program
    .command('down')
    .description('Stop sharing on this host, or remove its set-up')
    .option('--purge', 'also offboard all partners (a joined host only leaves), and delete the keys, data, units and users')
    .option('--yes', 'purge without asking')
    .option(...dataDirFlag)
    .action(async (flags: { purge?: boolean; yes?: boolean; dataDir?: string }) => {
      const { host, supervisor } = await findHost(flags, context)
      const isInstalled = installedDirectory() === host.directory
      if (isInstalled) demandRoot()
      else if (!host.exists) throw new UserError(`"isthmus up" has set up nothing in ${host.directory}. If it had a --data-dir, add that.`)
      else if (![0, statSync(host.path('host.json')).uid].includes(process.getuid!()))
        throw new UserError(`${host.directory} belongs to another user. Repeat this command as that user.`)
      const runner: Runner = isInstalled ? new Systemd(host, context) : (supervisor ?? new Foreground(host, context))
      const { name, joined } = host.settings
      // A root process that was killed has left the names open.
      const endOwnNames = (how: 'close' | 'remove') =>
        hasNames(host.directory, host.settings) && endNames(host.directory, how, text => context.stderr.write(`Warning: ${text}\n`))
      if (!flags.purge) {
        await runner.stop()
        await demandStopped(host)
        endOwnNames('close')
        const where = flags.dataDir === undefined ? '' : ` --data-dir ${shellWord(flags.dataDir)}`
        return say(context, `${name} is down, and keeps its data. To start it: isthmus up${isInstalled ? '' : ` --foreground${where}`}`)
      }
      if (!flags.yes) await confirm(host, context)
      await runner.demandSoleControl()
      if (!joined)
        await offboardAll(host, runner, context).catch((error: unknown) =>
          context.stderr.write(`Warning: not all partners were told, so ask them to offboard ${name}: ${messageOf(error)}\n`),
        )
      // A joined host first finishes its calls, and still needs its token afterwards.
      await runner.stop(!joined)
      await demandStopped(host)
      const failure = await leaveCluster(host)
      runner.uninstall()
      endOwnNames('remove')
      host.remove()
      // This user's own sidecars would otherwise refuse the cluster of the next `up`.
      const cache = ownCacheDirectory(host.agentUrl, context.env)
      if (cache) await rm(knownClusterFile(cache), { force: true })
      // Other agents of this user may have files there, so the folder is removed only if it is empty.
      await rmdir(join(context.env['HOME'] || homedir(), '.isthmus')).catch(() => {})
      say(context, `${name} is removed from this host.`)
      if (failure) throw new UserError(failure)
      if (host.settings.backupDir) say(context, `Its backups in ${host.settings.backupDir} stay, and hold its keys.`)
    })
}

async function confirm({ settings, directory }: Host, { stdin, stderr }: CliContext): Promise<void> {
  const effect = settings.joined ? `removes ${settings.name} from ${settings.joined.cluster}` : `ends all partnerships of ${settings.name}`
  stderr.write(`This ${effect}, and deletes its keys and data in ${directory}. Continue? [y/N] `)
  const input = stdin[Symbol.asyncIterator]()
  const answer = String((await input.next()).value)
  await input.return?.()
  if (!/^y(?:es)?$/i.test(answer.trim())) throw new UserError('Nothing was changed. To purge without this question, add --yes.')
}

/** A host that is down is started without its sidecars, so that the peers can be told while no call passes. */
async function offboardAll(host: Host, runner: Runner, context: CliContext): Promise<void> {
  await runner.claim()
  const stopped = (['agent', 'gateway'] as const).filter(role => !runner.isRunning(role))
  for (const role of stopped) await runner.restart(role)
  const client = host.client()
  const list = () => client.json('GET', '/v1/peerings')
  const isReached = ({ State }: { State: string }) => State === 'ACTIVE' || State === 'TERMINATED'
  if (stopped.length > 0) await poll(async () => (await list()).every(isReached), reconnectMs)
  for (const peering of await list()) {
    const { Name } = peering
    await client.call('POST', offboardPath, { body: { Peer: Name } })
    await poll(() => isMissing(client, apiPath('/v1/peering/*', Name)))
    const advice = 'It is not connected, so ask its operator to run, with its own name for this host: isthmus peering offboard --name NAME'
    say(context, `Offboarded ${Name}.${isReached(peering) ? '' : ` ${advice}`}`)
  }
  const { Config } = await client.json('GET', '/v1/agent/self')
  for (const { Node, Address } of await client.json('GET', '/v1/catalog/nodes'))
    if (Node !== Config.NodeName) say(context, visible(`${Node} at ${Address} had joined. Stop isthmus there, and delete its data.`))
}
