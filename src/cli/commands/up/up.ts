/**
 * `isthmus up`: runs a secure cluster on one host, made of a server, a mesh gateway and `sidecar --all`. Repeating it is safe. If the first
 * run fails, it removes what it has created; later runs never delete data.
 */
import { isatty } from 'node:tty'
import type { Command } from 'commander'
import { hasReason } from '../../../api-client/errors.ts'
import { messageOf, dialSteps } from '../../../lib/errors.ts'
import { whileStarting } from '../../../lib/host/starting-host.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { Invitation } from '../../../wire/invitation.ts'
import { parseHostPort } from '../../address.ts'
import { say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { printNotes } from '../../known-names.ts'
import { interruption } from '../../process/interruption.ts'
import { untilSignal } from '../../process/running.ts'
import { accept, readInvitation } from '../invite.ts'
import { converge } from './converge.ts'
import { dataDirFlag, demandRoot, findHost } from './find-host.ts'
import { prepareFile } from './followed-file.ts'
import { Foreground } from './foreground.ts'
import type { Host, Runner } from './host.ts'
import { digest } from './installation.ts'
import { operationLines, withOperationFlags, verifyBackups, parseListenAddress } from './operation.ts'
import { partlyPublic, reachText, watchMove } from './public-address.ts'
import { applyFlags, type SettingFlags } from './settings.ts'
import { inUseElsewhere } from './supervised.ts'
import { hasSystemd, installedDirectory, Systemd } from './systemd.ts'
import { ignoredVariables, sudoAdvice } from './unit-environment.ts'
import { unitName } from './unit-file.ts'
import { enrolHost, leaveCluster, readJoinFile } from './join.ts'
import type { JoinToken } from '../../../wire/join-token.ts'

interface Flags extends SettingFlags {
  accept?: string
  join?: string
  apply?: string | false
  foreground?: boolean
  dataDir?: string
}

/** EX_TEMPFAIL of sysexits.h: the host runs, but an item of its file is not applied. scripts/release/hooks.sh tests for it. */
const unappliedExitCode = 75

export function registerUp(program: Command, context: CliContext): void {
  const command = program
    .command('up')
    .description('Set up this host for sharing, or apply an upgrade')
    .option('--name <name>', 'the name that partners see; needed the first time')
    .option('--public <host:port>', 'the address that partners dial; without it, this host only dials out', parseHostPort)
    .option('--no-public', 'close the public port again')
    .option('--listen <[address:]port>', 'listen here for partners, if a web server or router forwards the public port', parseListenAddress)
    .option('--no-listen', 'listen on the public port again')
    .option('--accept <file>', "accept a partner's invitation; - for standard input")
    .option('--join <file>', 'become a further host of a cluster, with the file of "join-token create --host"; needs --bind')
    .option(
      '--apply <file>',
      `share the apps and open the ports that this YAML file lists, and follow its changes; exits with ${unappliedExitCode} if only an item fails`,
    )
    .option('--no-apply', 'stop following the file, and keep what is open')
    .option('--foreground', 'run until stopped, without systemd or root')
    .option('--bind <ip>', 'a fixed address of this host, at which the other hosts of the cluster reach it')
  withOperationFlags(command)
    .option(...dataDirFlag)
    .action(async (flags: Flags) => {
      const { host, supervisor } = await findHost(flags, context)
      if (supervisor?.isElsewhere) throw inUseElsewhere(host, 'another container')
      supervisor?.demandSameRelease()
      const runner = supervisor ?? chooseRunner(host, flags, context)
      host.refuseForeignFiles()
      const start = (stopped: AbortSignal) => whileStarting(context.env['HOME'], () => up(host, runner, flags, context, stopped))
      if (!(runner instanceof Foreground)) {
        const { signal, close } = interruption()
        return say(context, await start(signal).finally(close))
      }
      const supervise = async (stopped: AbortSignal) => {
        stopped.addEventListener('abort', () => void runner.stop())
        say(context, await start(stopped))
        runner.isStarting = false
        return runner
      }
      // Node does not inherit the ignored SIGHUP of nohup, but nohup also takes the output off the terminal.
      await untilSignal(supervise, { isService: !isatty(1) && !isatty(2) }).finally(() => runner.stop())
    })
}

/** Returns the text to print. */
async function up(host: Host, runner: Runner, flags: Flags, context: CliContext, stopped: AbortSignal): Promise<string> {
  if (runner instanceof Foreground) await runner.claim()
  const former = host.settings
  // A container repeats its command line at each start, so an invitation or join file that is gone or refused must not stop a working host.
  const isRestart = runner instanceof Foreground && host.settings.applied !== undefined
  const joinToken = await readJoinFile(host, runner, flags, context).catch((error: unknown) => {
    if (!isRestart || !former.joined) throw error
    return void context.stderr.write(`Warning: --join has no effect: ${messageOf(error)}\n`)
  })
  await applyFlags(host, runner, flags, context)
  const onRefused = (error: unknown) => {
    if (isRestart) return void context.stderr.write(`Warning: --accept has no effect: ${messageOf(error)}\n`)
    const isUnreachable = dialSteps.some(step => hasReason(error, step))
    throw isUnreachable ? new UserError(messageOf(error) + sudoAdvice(context.env), 1, { cause: error }) : error
  }
  const invitation = flags.accept === undefined ? undefined : await readInvitation(flags.accept, context).catch(onRefused)
  const warn = (error: unknown) => void context.stderr.write(`Warning: ${messageOf(error)}\n`)
  const applyFile = await prepareFile(host, runner, flags.apply, context).catch((error: unknown) => {
    if (flags.apply && !isRestart) throw error
    return warn(error)
  })
  const verifyMove = await watchMove(host, former, context)
  const connect = async (hasServer: boolean) => {
    if (!hasServer) {
      const text = 'No server is reachable, so this host serves with its last rules and addresses, unless it was removed.'
      const needsServer = invitation || flags.accessLog !== undefined || reachText(former) !== reachText(host.settings)
      if (needsServer && !isRestart) throw new UserError(`${text} Start the first host, and repeat this command.`)
      return `${text}\nNext: start the first host. If it runs, the log of this host's agent has the cause.`
    }
    const failure = await verifyBackups(host, runner, former.backupDir)
    if (failure && flags.backupDir && !isRestart) throw new UserError(failure)
    if (failure) context.stderr.write(`Warning: ${failure}\n`)
    if (former.backupDir && former.backupDir !== host.settings.backupDir)
      context.stderr.write(`Warning: the backups in ${former.backupDir} stay, and hold the keys of this host.\n`)
    const mistake = await partlyPublic(host.settings, host.client())
    if (mistake) warn(mistake)
    const logPlace =
      runner instanceof Systemd ? `the journal: journalctl -u ${unitName('sidecars')}` : 'the output of "isthmus up --foreground"'
    const lines = await operationLines(host, flags, logPlace)
    const accepted = invitation && (await acceptOnce(host, invitation).catch(onRefused))
    await verifyMove()
    // With a file, the advised `share` and `import` are not needed.
    if (accepted && host.settings.apply) return [...lines, accepted.split('\n')[0], 'Next: isthmus status'].join('\n')
    if (joinToken && !former.joined && !host.settings.apply)
      return [...lines, accepted ?? 'Next: repeat your "share --app" and "import --listen" commands on this host'].join('\n')
    return [...lines, accepted ?? `Next: ${await nextStep(host)}`].join('\n')
  }
  const text = await bringUp(host, runner, joinToken, connect, stopped)
  // A failed item must not undo the host, because its invitation is used up.
  await applyFile?.().catch((error: unknown) => {
    if (runner instanceof Foreground) return warn(error)
    throw new UserError(`${messageOf(error)}\n${host.settings.name} is up, and retries that.`, unappliedExitCode, { cause: error })
  })
  return text
}

function chooseRunner(host: Host, { foreground }: Flags, context: CliContext): Runner {
  if (foreground && installedDirectory() === host.directory) throw new UserError('systemd runs this host. Leave out --foreground.')
  if (foreground) return new Foreground(host, context)
  if (!hasSystemd()) throw new UserError('This host does not run systemd. Add --foreground, and keep the command running.')
  demandRoot('To run without root, add --foreground. ')
  const systemd = new Systemd(host, context)
  systemd.refuseForeignUnits()
  printNotes(context, ignoredVariables(host, context.env))
  // The units' users must be able to enter the directories that are created. Secrets get explicit modes.
  process.umask(0o022)
  return systemd
}

/** Returns the text to print. */
async function bringUp(
  host: Host,
  runner: Runner,
  joinToken: JoinToken | undefined,
  connect: (hasServer: boolean) => Promise<string>,
  stopped: AbortSignal,
): Promise<string> {
  const isNew = !host.exists
  try {
    if (joinToken) await enrolHost(host, joinToken)
    const { hasChanged, hasServer } = await converge(host, runner, stopped)
    stopped.throwIfAborted()
    return `${host.settings.name} is up${hasChanged ? '' : ' already'}. ${reachText(host.settings)}\n${await connect(hasServer)}`
  } catch (error) {
    if (!isNew) throw error
    const isFileUsed = joinToken && host.read('agent/management-token') !== ''
    const notes = isFileUsed ? [(await leaveCluster(host)) ?? [], 'The join file is used up, so create another.'].flat() : []
    await runner.stop()
    runner.uninstall()
    host.remove()
    throw new UserError([messageOf(error), 'Nothing was installed.', ...notes].join('\n'), 1, { cause: error })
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
