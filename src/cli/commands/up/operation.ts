/** The flags of `isthmus up` for operating a host: metrics, the access log, daily backups and the connection limit. */
import type { Command } from 'commander'
import { existsSync, mkdirSync, readdirSync, statSync, realpathSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { messageOf } from '../../../lib/errors.ts'
import { type HostPort, hostPort, isLoopbackHost } from '../../../lib/net/address.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import { parseHostPort } from '../../address.ts'
import { parseConnectionCount, parsePort } from '../../command.ts'
import { editEntry } from '../../edit-entry.ts'
import { poll } from '../../poll.ts'
import { converge } from './converge.ts'
import type { Host } from './host.ts'
import type { Runner } from './runner.ts'
import type { Phases, Up } from './step.ts'

/** A flag is false for its --no- form. */
export interface OperationFlags {
  metrics?: HostPort | boolean
  accessLog?: boolean
  backupDir?: string | false
  maxConnections?: number | false
}

const metricsPort = 9102

/** The host is empty for a bare port. */
export function parseListenAddress(text: string): HostPort {
  return /^\d+$/.test(text) ? { host: '', port: parsePort(text) } : parseHostPort(text)
}

export function withOperationFlags(command: Command): Command {
  return command
    .option('--metrics [host:port]', `serve all metrics of this host to Prometheus; default: 127.0.0.1:${metricsPort}`, parseListenAddress)
    .option('--no-metrics', 'close the metrics port again')
    .option('--access-log', "log each call with the partner's name, to the journal or to standard output")
    .option('--no-access-log', 'log only denied and failed calls again')
    .option('--backup-dir <dir>', 'keep the seven daily backups here, and not in the data directory; they hold all keys of the host')
    .option('--no-backup-dir', 'stop the daily backups, and keep their files')
    .option(
      '--max-connections <n>',
      'limit for each shared app, and for all imports; default: 4096 for each GiB of memory, up to 16384',
      parseConnectionCount,
    )
    .option('--no-max-connections', 'use the default limit again')
}

/** Changes the settings in memory. */
export function applyOperationFlags(host: Host, { metrics, backupDir, maxConnections }: OperationFlags): void {
  const at = metrics === true ? (host.settings.metrics ?? { host: '', port: metricsPort }) : metrics
  if (at && at.port === 0) throw new UserError(`--metrics needs a fixed port, such as ${metricsPort}.`)
  if (at !== undefined) host.settings.metrics = at ? { host: at.host || host.loopback, port: at.port } : undefined
  if (maxConnections !== undefined) host.settings.maxConnections = maxConnections || undefined
  if (backupDir === undefined) return
  host.settings.backupDir = backupDir === false || resolve(backupDir) === host.ownBackups ? undefined : checkedDirectory(host, backupDir)
  host.settings.keepsNoBackups = backupDir === false || undefined
}

/** Under systemd, the agent's user becomes the owner of the directory, so it must hold nothing else. */
function checkedDirectory(host: Host, given: string): string {
  if (given === '') throw new UserError('--backup-dir is empty. Name a directory, such as /var/backups/isthmus.')
  const path = existsSync(given) ? realpathSync(given) : resolve(given)
  if (path === host.settings.backupDir) return path
  if (host.owns(path)) throw new UserError(`${path} holds the data of this host. Choose another --backup-dir, on another disk if you can.`)
  try {
    mkdirSync(dirname(path), { recursive: true })
    mkdirSync(path, { recursive: true, mode: 0o700 })
    if (readdirSync(path).every(name => /\.snap(?:\.new)?$|^lost\+found$/.test(name))) return path
  } catch (error) {
    throw new UserError(`Cannot use ${path} (${messageOf(error)}). Choose another --backup-dir.`, 1, { cause: error })
  }
  throw new UserError(`${path} has other files. Give the backups their own directory: --backup-dir ${shellWord(join(path, 'isthmus'))}`)
}

/** Completes and verifies what the flags ask of a running host. `applyOperationFlags` has changed the settings. */
export function operationStep({ host, runner, flags, former, warn, fail }: Up<OperationFlags>): Phases {
  const verify = async () => {
    const failure = await verifyBackups(host, runner, former.backupDir)
    if (failure && flags.backupDir) fail(new UserError(failure))
    else if (failure) warn(failure)
    if (former.backupDir && former.backupDir !== host.settings.backupDir)
      warn(`the backups in ${former.backupDir} stay, and hold the keys of this host.`)
    return { lines: await operationLines(host, flags, runner.logPlace('sidecars')) }
  }
  return { needsServer: flags.accessLog !== undefined, verify }
}

/** Returns the lines to print. */
async function operationLines(host: Host, flags: OperationFlags, logPlace: string): Promise<string[]> {
  const { metrics, backupDir } = host.settings
  const { accessLog: Enabled } = flags
  const lines: string[] = []
  if (Enabled !== undefined)
    await editEntry<{ AccessLogs: { Enabled: boolean; Path?: string } }>(host.client(), 'proxy-defaults', 'global', ({ AccessLogs }) => {
      if (Enabled) lines[0] = `Each call is logged to ${AccessLogs?.Path || logPlace}.`
      return Boolean(AccessLogs?.Enabled) === Enabled ? undefined : { AccessLogs: { ...AccessLogs, Enabled } }
    })
  if (flags.metrics && metrics) {
    lines.push(`Prometheus can scrape http://${hostPort(metrics.host, metrics.port)}/metrics`)
    if (!isLoopbackHost(metrics.host))
      lines.push('Warning: that port asks for no password, and reveals the names of partners and services.')
  }
  if (flags.backupDir && backupDir)
    lines.push(`Daily backups go to ${backupDir}.`, 'Warning: they hold all keys of this host, so protect them like a private key.')
  return lines
}

/** Returns a message if the daily backup fails. A new directory that fails does not replace the `former` one. */
async function verifyBackups(host: Host, runner: Runner, former: string | undefined): Promise<string | undefined> {
  const directory = host.settings.backupDir
  if (!directory) return undefined
  let failure = await backupFailure(host, directory)
  if (failure && directory === former && (await runner.remountDirectories())) failure = await backupFailure(host, directory)
  if (!failure) return undefined
  const text = `The daily backup fails: ${failure}. Let ${runner.userText('agent')} write there and enter the parent directories, or choose another --backup-dir.`
  if (!former || directory === former) return text
  host.settings.backupDir = former
  await converge(host, runner)
  return `${text} Backups still go to ${former}.`
}

/** Waits for the backup that the agent writes at its start. Returns why there is none. */
async function backupFailure(host: Host, directory: string): Promise<string | undefined> {
  let failure: string | undefined
  const isDone = await poll(async () => {
    const { SavedAt = '', Failure } = await host.client().json('GET', '/v1/operator/backup')
    failure = Failure
    const isRecent = (name: string) => name.endsWith('.snap') && Date.now() - statSync(join(directory, name)).mtimeMs < 7_200_000
    return failure !== undefined || (SavedAt !== '' && existsSync(directory) && readdirSync(directory).some(isRecent))
  })
  return isDone ? failure : `${directory} has no recent one`
}
