/**
 * `isthmus up`: runs a secure cluster on one host, made of a server, a mesh gateway and `sidecar --all`. Repeating it is safe. If the first
 * run fails, it removes what it has created; later runs never delete data.
 */
import type { Command } from 'commander'
import { messageOf } from '../../../lib/errors.ts'
import { hostPort } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { Invitation } from '../../../wire/invitation.ts'
import { parseHostPort } from '../../address.ts'
import { say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { interruption } from '../../process/interruption.ts'
import { untilSignal } from '../../process/running.ts'
import { accept, readInvitation } from '../invite.ts'
import { converge, digest } from './converge.ts'
import { dataDirFlag, demandRoot, findHost } from './find-host.ts'
import { Foreground, Supervised, supervisorOf } from './foreground.ts'
import type { Host, Runner } from './host.ts'
import { operationLines, withOperationFlags, verifyBackups } from './operation.ts'
import { applyFlags, type SettingFlags } from './settings.ts'
import { hasSystemd, installedDirectory, Systemd } from './systemd.ts'
import { unitName } from './unit-file.ts'

interface Flags extends SettingFlags {
  accept?: string
  foreground?: boolean
  dataDir?: string
}

export function registerUp(program: Command, context: CliContext): void {
  const command = program
    .command('up')
    .description('Set up this host for sharing, or apply an upgrade')
    .option('--name <name>', 'the name that partners see; needed the first time')
    .option('--public <host:port>', 'the address that partners dial; without it, this host only dials out', parseHostPort)
    .option('--no-public', 'close the public port again')
    .option('--accept <file>', "accept a partner's invitation; - for standard input")
    .option('--foreground', 'run until stopped, without systemd or root')
    .option('--bind <ip>', 'a fixed address of this host, at which further hosts can join the cluster')
  withOperationFlags(command)
    .option(...dataDirFlag)
    .action(async (flags: Flags) => {
      const host = findHost(flags, context)
      const runner = chooseRunner(host, flags, context)
      host.refuseForeignFiles()
      const formerBackupDir = host.settings.backupDir
      await applyFlags(host, runner, flags, context)
      // A container repeats its command line at each start, so an invitation that is gone or refused must not stop a working host.
      const isRestart = runner instanceof Foreground && host.settings.applied !== undefined
      const onRefused = (error: unknown) => {
        if (!isRestart) throw error
        return void context.stderr.write(`Warning: --accept has no effect: ${messageOf(error)}\n`)
      }
      const invitation = flags.accept === undefined ? undefined : await readInvitation(flags.accept, context).catch(onRefused)
      const connect = async () => {
        const failure = await verifyBackups(host, runner, formerBackupDir)
        if (failure && flags.backupDir && !isRestart) throw new UserError(failure)
        if (failure) context.stderr.write(`Warning: ${failure}\n`)
        if (formerBackupDir && formerBackupDir !== host.settings.backupDir)
          context.stderr.write(`Warning: the backups in ${formerBackupDir} stay, and hold the keys of this host.\n`)
        const logPlace =
          runner instanceof Systemd ? `the journal: journalctl -u ${unitName('sidecars')}` : 'the output of "isthmus up --foreground"'
        const lines = await operationLines(host, flags, logPlace)
        const accepted = invitation && (await acceptOnce(host, invitation).catch(onRefused))
        return [...lines, accepted ?? `Next: ${await nextStep(host)}`].join('\n')
      }
      if (!(runner instanceof Foreground)) {
        const { signal, close } = interruption()
        return say(context, await bringUp(host, runner, connect, signal).finally(close))
      }
      await untilSignal(async stopped => {
        stopped.addEventListener('abort', () => void runner.stop())
        say(context, await bringUp(host, runner, connect, stopped))
        return runner
      })
    })
}

function chooseRunner(host: Host, { foreground }: Flags, context: CliContext): Runner {
  if (supervisorOf(host)) return new Supervised(host)
  if (foreground && installedDirectory() === host.directory) throw new UserError('systemd runs this host. Leave out --foreground.')
  if (foreground) return new Foreground(host, context)
  if (!hasSystemd()) throw new UserError('This host does not run systemd. Add --foreground, and keep the command running.')
  demandRoot('To run without root, add --foreground. ')
  const systemd = new Systemd(host, context)
  systemd.refuseForeignUnits()
  return systemd
}

/** Returns the text to print. */
async function bringUp(host: Host, runner: Runner, connect: () => Promise<string>, stopped: AbortSignal): Promise<string> {
  const isNew = !host.exists
  try {
    const hasChanged = await converge(host, runner, stopped)
    stopped.throwIfAborted()
    const { name, public: wan } = host.settings
    const reach = wan
      ? `Partners reach it at ${hostPort(wan.host, wan.port)}; let TCP port ${wan.port} through your firewall.`
      : 'It only dials out.'
    return `${name} is up${hasChanged ? '' : ' already'}. ${reach}\n${await connect()}`
  } catch (error) {
    if (isNew || runner instanceof Foreground) await runner.stop()
    if (!isNew) throw error
    runner.uninstall()
    host.remove()
    throw new UserError(`${messageOf(error)}\nNothing was installed.`, 1, { cause: error })
  }
}

async function acceptOnce(host: Host, invitation: Invitation): Promise<string | undefined> {
  const id = digest(invitation.peeringToken)
  if (host.settings.accepted.includes(id)) return undefined
  const text = await accept(host.client(), invitation, {})
  host.settings.accepted.push(id)
  host.save()
  return text
}

async function nextStep(host: Host): Promise<string> {
  if ((await host.client().json<unknown[]>('GET', '/v1/peerings')).length > 0) return 'isthmus status'
  return host.settings.public ? 'isthmus invite PARTNER > partner.invite' : 'isthmus accept FILE, with the invitation of a partner'
}
