/** Runs the processes of a host as systemd units, each with its own user. It changes no unit or user that it has not created. */
import { spawnSync } from 'node:child_process'
import { chmodSync, existsSync, readFileSync, rmSync, readdirSync, lstatSync, statSync } from 'node:fs'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CliContext } from '../../context.ts'
import { interruptible } from '../../process/interruption.ts'
import { roles, type Host, type Role } from './host.ts'
import { nodePath, programPath } from './installation.ts'
import type { Runner } from './runner.ts'
import { demandReadableByUnits } from './unit-access.ts'
import { environmentFiles } from './unit-environment.ts'
import { unitFile, unitMark, unitName } from './unit-file.ts'

const userComment = 'created by isthmus up'

const unitPath = (role: Role) => `/etc/systemd/system/${unitName(role)}.service`
const unitText = (role: Role) => (existsSync(unitPath(role)) ? readFileSync(unitPath(role), 'utf8') : '')
const ownRoles = () => roles.filter(role => unitText(role).startsWith(unitMark))
const userOf = (role: Role) => attempt('getent', 'passwd', unitName(role)).stdout

const isEnabled = (role: Role) => attempt('systemctl', 'is-enabled', unitName(role)).status === 0

/** Returns the words of a unit's ExecStart, which begin with Node and the program. */
export function startCommand(role: Role): string[] {
  const line = /^ExecStart=(.*)/m.exec(unitText(role))?.[1] ?? ''
  return (line.match(/"[^"]*"|\S+/g) ?? []).map(word => word.replaceAll('"', ''))
}

/** Lists what would keep the units from starting at the next boot. */
export function bootObstacles(): string[] {
  const found = roles.flatMap(role => [
    ...startCommand(role)
      .slice(0, 2)
      .flatMap(path => (existsSync(path) ? [] : `${path} is gone`)),
    ...(isEnabled(role) ? [] : [`the unit ${unitName(role)} is not enabled`]),
    ...(userOf(role) ? [] : [`the user ${unitName(role)} is gone`]),
  ])
  return [...new Set(found)]
}

export function hasSystemd(): boolean {
  return existsSync('/run/systemd/system')
}

/** Returns the data directory of the units that `up` has installed, if there are any. */
export function installedDirectory(): string | undefined {
  const [role] = ownRoles()
  return role && unitText(role).split('\n')[0]!.slice(unitMark.length)
}

export class Systemd implements Runner {
  readonly isSupervisor = false
  readonly run = interruptible
  readonly demandReadable = demandReadableByUnits
  readonly #host: Host
  readonly #files: ReturnType<typeof environmentFiles>
  readonly #node = nodePath(startCommand('agent')[0])
  #formerBackupDir: string | undefined

  constructor(host: Host, { env }: CliContext) {
    this.#host = host
    this.#formerBackupDir = host.settings.backupDir
    this.#files = environmentFiles(host, env)
  }

  logPlace(role: Role): string {
    return `the journal: journalctl -u ${unitName(role)}`
  }

  userText(role: Role): string {
    return `the user ${unitName(role)}`
  }

  async demandSoleControl(): Promise<void> {}

  async claim(): Promise<void> {}

  refuseForeignUnits(): void {
    const directory = installedDirectory() ?? this.#host.directory
    if (directory !== this.#host.directory) throw new UserError(`This host is set up in ${directory}. Leave out --data-dir.`)
    for (const role of roles.filter(each => !ownRoles().includes(each))) {
      const path = existsSync(unitPath(role)) ? unitPath(role) : run('systemctl', 'show', '--value', '-p', 'FragmentPath', unitName(role))
      if (path !== '')
        throw new UserError(
          `"isthmus up" has not written ${path}, so nothing was changed. Remove that unit, or keep its cluster: invite, accept, share and import work there too.`,
        )
    }
  }

  /** Only the start command and its variables count, so that a new release's other settings wait for the next start, and fail no call. */
  definition(role: Role): string {
    return /^ExecStart=.*/m.exec(unitFile(this.#host, role, process.execPath, programPath()))![0] + this.#files.environment
  }

  install(): void {
    const host = this.#host
    for (const [name, text] of Object.entries(this.#files)) host.write(name, text, name === 'environment' ? 0o600 : 0o644)
    // A directory that has other files keeps its mode, which may protect them.
    if (readdirSync(host.directory).every(name => name === 'lost+found' || host.owns(host.path(name))))
      chmodSync(host.directory, statSync(host.directory).mode | 0o011)
    for (const role of roles) {
      if (!userOf(role)) addUser(unitName(role))
      // A running process may delete a file meanwhile. A failure that matters shows when the unit starts.
      attempt('chown', '-hR', `${unitName(role)}:`, host.path(role), ...(role === 'agent' ? [] : [host.path(`${role}.token`)]))
    }
    for (const path of host.ownFiles().filter(each => lstatSync(each).uid === 0 && (lstatSync(each).mode & 0o044) === 0)) {
      run('chgrp', unitName('agent'), path)
      chmodSync(path, 0o640)
    }
    const changed = roles.filter(role => unitText(role) !== this.#unit(role))
    for (const role of changed) {
      replaceFile(unitPath(role), this.#unit(role), 0o644)
      chmodSync(unitPath(role), 0o644)
    }
    if (this.#formerBackupDir !== host.settings.backupDir) giveBackups(this.#formerBackupDir, 'root')
    giveBackups(host.settings.backupDir, unitName('agent'))
    this.#formerBackupDir = host.settings.backupDir
    // Enabling also makes systemd read the units again.
    if (changed.length > 0 || !roles.every(isEnabled)) run('systemctl', 'enable', ...roles.map(unitName))
  }

  isRunning(role: Role): boolean {
    return attempt('systemctl', 'is-active', unitName(role)).status === 0
  }

  restart(role: Role): Promise<void> {
    const since = `--since=@${Math.floor(Date.now() / 1000)}`
    if (attempt('systemctl', 'restart', unitName(role)).status === 0) return Promise.resolve()
    const log = attempt('journalctl', '-u', unitName(role), since, '-n', '30', '-o', 'cat').stdout
    const advice = /EACCES|MODULE_NOT_FOUND|Permission denied/.test(log)
      ? `All users must be able to read ${process.execPath}, ${programPath()} and ${this.#host.directory}. Allow that with chmod, or add --foreground.`
      : ''
    return Promise.reject(new UserError(`${unitName(role)} did not start:\n${log}${advice}`.trim()))
  }

  beginHotRestart(role: Role): Promise<void> {
    run('systemctl', 'reload', unitName(role))
    return Promise.resolve()
  }

  /** A unit can only write to a directory that existed at its start. */
  async remountDirectories(): Promise<boolean> {
    await this.restart('agent')
    return true
  }

  stop(): Promise<void> {
    if (ownRoles().length > 0) run('systemctl', 'disable', '--now', ...ownRoles().map(unitName))
    return Promise.resolve()
  }

  uninstall(): void {
    // The next user that is created may get the agent's id.
    giveBackups(this.#host.settings.backupDir, 'root')
    for (const role of roles.filter(each => userOf(each).includes(userComment))) {
      run('userdel', unitName(role))
      // With `USERGROUPS_ENAB no`, the group outlives its user.
      attempt('groupdel', unitName(role))
    }
    for (const role of ownRoles()) {
      attempt('systemctl', 'reset-failed', unitName(role))
      for (const path of [`/var/cache/${unitName(role)}`, unitPath(role)]) rmSync(path, { recursive: true, force: true })
    }
    run('systemctl', 'daemon-reload')
  }

  #unit(role: Role): string {
    return unitFile(this.#host, role, this.#node, programPath())
  }
}

function addUser(name: string): void {
  const group = attempt('getent', 'group', name).status === 0 ? ['-g', name] : ['--user-group']
  run('useradd', '--system', ...group, '-M', '-d', '/nonexistent', '-s', '/bin/false', '-c', userComment, name)
}

/** A file system without owners refuses this. The agent then reports whether it can write there. */
function giveBackups(directory: string | undefined, user: string): void {
  if (!directory || !existsSync(directory)) return
  const names = ['.', ...readdirSync(directory).filter(name => name.endsWith('.snap'))]
  attempt('chown', '-h', `${user}:`, ...names.map(name => `${directory}/${name}`))
}

function attempt(program: string, ...args: string[]) {
  const result = spawnSync(program, args, { encoding: 'utf8', env: { PATH: `${process.env['PATH']}:/usr/sbin:/sbin` } })
  if (result.error) throw new UserError(`Cannot run ${program} (${result.error.message}). Install it, or add --foreground.`)
  return result
}

function run(program: string, ...args: string[]): string {
  const { status, stdout, stderr } = attempt(program, ...args)
  if (status !== 0) throw new UserError(`${program} ${args.join(' ')} failed: ${stderr.trim()}`)
  return stdout.trim()
}
