/**
 * `isthmus up`: runs a secure cluster on one host, made of a server, a mesh gateway and `sidecar --all`. Repeating it is safe. If the first
 * run fails, it removes what it has created; later runs never delete data.
 */
import type { Command } from 'commander'
import { messageOf } from '../../../lib/errors.ts'
import { whileStarting } from '../../../lib/host/starting-host.ts'
import { listed } from '../../../lib/text/listed.ts'
import { UserError } from '../../../lib/user-error.ts'
import { parseHostPort } from '../../address.ts'
import { say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { printNotes } from '../../known-names.ts'
import { invitedAsFlag } from '../peering/invite.ts'
import { converge } from './converge.ts'
import { dataDirFlag, demandRoot, findHost } from './find-host.ts'
import { followedFileStep, unappliedExitCode } from './followed-file.ts'
import { Foreground } from './foreground.ts'
import type { Host } from './host.ts'
import { invitationStep } from './invitation.ts'
import { joinStep, uncertifiedServices, undoJoin } from './join.ts'
import { dnsStep } from './names/dns-step.ts'
import { endNames } from './names/keeper.ts'
import { type NotifyFlags, notifyStep, withNotifyFlags } from './notify.ts'
import { operationStep, parseListenAddress, withOperationFlags } from './operation.ts'
import { followSupervisor, ParentSupervisor } from './parent-supervisor.ts'
import { publicAddressStep, reachText } from './public-address.ts'
import type { Runner } from './runner.ts'
import { type SettingFlags, settingsStep } from './settings.ts'
import type { Phases, Report, Step, Up } from './step.ts'
import { inUseElsewhere } from './supervised.ts'
import { hasSystemd, installedDirectory, Systemd } from './systemd.ts'
import { ignoredVariables } from './unit-environment.ts'

interface Flags extends SettingFlags, NotifyFlags {
  accept?: string
  invitedAs?: string
  join?: string
  apply?: string | false
  dns?: boolean
  foreground?: boolean
  dataDir?: string
}

/** Each phase runs the steps in this order. An invitation can be used only once, so it follows the steps that can fail on a new host. */
const steps: Step<Flags>[] = [
  joinStep,
  settingsStep,
  dnsStep,
  operationStep,
  notifyStep,
  invitationStep,
  followedFileStep,
  publicAddressStep,
]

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
    .option(...invitedAsFlag)
    .option('--join <file>', 'become a further host of a cluster, with the file of "join-token create --host"; needs --bind')
    .option(
      '--apply <path>',
      `apply this YAML file or directory in place of a former one, and follow its changes; exits with ${unappliedExitCode} if only an item fails`,
    )
    .option('--no-apply', 'stop following the file, and keep what is open')
    .option('--dns', 'let all programs of this host call imported services by name; without root, only answer DNS queries on loopback')
    .option('--no-dns', 'remove the names again')
    .option('--foreground', 'run until stopped, without systemd or root')
    .option('--bind <ip>', 'a fixed address of this host, at which the other hosts of the cluster reach it')
  withNotifyFlags(withOperationFlags(command))
    .option(...dataDirFlag)
    .action(async (flags: Flags) => {
      const hasParent = followSupervisor()
      const { host, supervisor } = await findHost(flags, context)
      if (supervisor?.isElsewhere) throw inUseElsewhere(host, 'another container')
      supervisor?.demandSameRelease()
      const runner = supervisor ?? chooseRunner(host, flags, context, hasParent)
      host.refuseForeignFiles()
      await runner.run(async stopped =>
        say(context, await whileStarting(context.env['HOME'], () => runSteps(host, runner, flags, context, stopped))),
      )
    })
}

function chooseRunner(host: Host, { foreground }: Flags, context: CliContext, hasParent: boolean): Runner {
  if (foreground && installedDirectory() === host.directory) throw new UserError('systemd runs this host. Leave out --foreground.')
  if (foreground) return hasParent ? new ParentSupervisor(host) : new Foreground(host, context)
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
async function runSteps(host: Host, runner: Runner, flags: Flags, context: CliContext, stopped: AbortSignal): Promise<string> {
  await runner.claim()
  const isRestart = runner.isSupervisor && host.settings.applied !== undefined
  const warn = (problem: unknown) => void context.stderr.write(`Warning: ${messageOf(problem)}\n`)
  const fail = (error: unknown, consequence?: string) => {
    if (!isRestart) throw error
    return warn(consequence ? `${consequence}: ${messageOf(error)}` : error)
  }
  const up: Up<Flags> = { host, runner, flags, context, former: { ...host.settings }, warn, fail }
  const phases: Phases[] = []
  for (const step of steps) phases.push(await step(up))
  const isNew = !host.exists
  const lines = await bringUp(up, phases, stopped).catch(async (error: unknown) => {
    throw isNew ? await removeNewHost(up, error) : error
  })
  for (const each of phases) await each.finish?.()
  return lines.filter(Boolean).join('\n')
}

/** Returns the lines to print. */
async function bringUp({ host, runner, fail }: Up<Flags>, phases: Phases[], stopped: AbortSignal): Promise<string[]> {
  for (const each of phases) await each.install?.()
  const { hasChanged, hasServer } = await converge(host, runner, stopped)
  stopped.throwIfAborted()
  const reports: Report[] = [{ lines: [`${host.settings.name} is up${hasChanged ? '' : ' already'}. ${reachText(host.settings)}`] }]
  for (const each of phases) reports.push((await each.activate?.()) ?? {})
  const uncertified = hasServer ? [] : await uncertifiedServices(host)
  if (uncertified.length > 0) {
    const text = `${host.settings.name} runs, but the calls of ${listed(uncertified.sort())} fail: no server is reachable to renew their certificates.`
    const next = 'Next: start the first host. The calls then resume.'
    fail(new UserError(`${text}\n${next}`))
    return []
  }
  if (hasServer) for (const each of phases) reports.push((await each.verify?.()) ?? {})
  else {
    const text = 'No server is reachable, so this host serves with its last rules and addresses, unless it was removed.'
    if (phases.some(each => each.needsServer)) fail(new UserError(`${text} Start the first host, and repeat this command.`))
    reports.push({ lines: [text], next: "Next: start the first host. If it runs, the log of this host's agent has the cause." })
  }
  const next = reports.findLast(each => each.next !== undefined)?.next ?? `Next: ${await nextStep(host)}`
  return [...reports.flatMap(each => each.lines ?? []), next]
}

/** Returns the error to report. */
async function removeNewHost({ host, runner, warn }: Up<Flags>, cause: unknown): Promise<UserError> {
  const notes = await undoJoin(host)
  await runner.stop()
  runner.uninstall()
  if (runner.hasRoot && host.settings.dns?.isHostWide) endNames(host.directory, 'remove', warn)
  host.remove()
  return new UserError([messageOf(cause), 'Nothing was installed.', ...notes].join('\n'), 1, { cause })
}

async function nextStep(host: Host): Promise<string> {
  if ((await host.client().json('GET', '/v1/peerings')).length > 0) return 'isthmus status'
  return host.settings.public ? 'isthmus invite PARTNER > partner.invite' : 'isthmus accept FILE, with the invitation of a partner'
}
