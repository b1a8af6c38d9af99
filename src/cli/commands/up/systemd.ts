/** Runs the processes of a host as systemd units, each with its own user. It changes no unit or user that it has not created. */
import { spawnSync } from 'node:child_process'
import { chmodSync, existsSync, readFileSync, rmSync, readdirSync, lstatSync, statSync } from 'node:fs'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CliContext } from '../../context.ts'
import { interruptible } from '../../process/interruption.ts'
import { roles, type Host, type Part, type Role } from './host.ts'
import { nodePath, programPath, toolEnvironment } from './installation.ts'
import type { Runner } from './runner.ts'
import { demandOnlyRootWrites, demandReadableByUnits } from './unit-access.ts'
import { environmentFiles } from './unit-environment.ts'
import { namesUnitFile, unitFile, unitMark, unitName } from './unit-file.ts'

const userComment = 'created by isthmus up'

const unitPath = (part: Part) => `/etc/systemd/system/${unitName(part)}.service`
const unitText = (part: Part) => (existsSync(unitPath(part)) ? readFileSync(unitPath(part), 'utf8') : '')
const isOwn = (part: Part) => unitText(part).startsWith(unitMark)
const ownRoles = () => roles.filter(isOwn)
const ownParts = () => [...roles, 'dns' as const].filter(isOwn)
const userOf = (role: Role) => attempt('getent', 'passwd', unitName(role)).stdout

const isEnabled = (part: Part) => attempt('systemctl', 'is-enabled', unitName(part)).status === 0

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
  if (isOwn('dns') && !isEnabled('dns')) found.push(`the unit ${unitName('dns')} is not enabled`)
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
  readonly hasRoot = true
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

  logPlace(...parts: Part[]): string {
    return `the journal: journalctl -u ${parts.map(unitName).join(' -u ')}`
  }

  userText(role: Role): string {
    return `the user ${unitName(role)}`
  }

  demandRootProgram(): void {
    if (unitText('dns') !== '' && !isOwn('dns'))
      throw new UserError(`"isthmus up" has not written ${unitPath('dns')}, so nothing was changed. Remove that unit, or leave out --dns.`)
    demandOnlyRootWrites(this.#node, programPath())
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
    for (const path of host.ownFiles()) openToAgent(path)
    const changed = roles.filter(role => unitText(role) !== this.#unit(role))
    for (const role of changed) writeUnit(role, this.#unit(role))
    if (this.#formerBackupDir !== host.settings.backupDir) giveBackups(this.#formerBackupDir, 'root')
    giveBackups(host.settings.backupDir, unitName('agent'))
    this.#formerBackupDir = host.settings.backupDir
    // Enabling also makes systemd read the units again.
    if (changed.length > 0 || !roles.every(isEnabled)) run('systemctl', 'enable', ...roles.map(unitName))
  }

  isRunning(part: Part): boolean {
    return attempt('systemctl', 'is-active', unitName(part)).status === 0
  }

  restart(role: Part): Promise<void> {
    const since = `--since=@${Math.floor(Date.now() / 1000)}`
    if (attempt('systemctl', 'restart', unitName(role)).status === 0) return Promise.resolve()
    const log = attempt('journalctl', '-u', unitName(role), since, '-n', '30', '-o', 'cat').stdout
    const advice = /EACCES|MODULE_NOT_FOUND|Permission denied/.test(log)
      ? `All users must be able to read ${process.execPath}, ${programPath()} and ${this.#host.directory}. Allow that with chmod, or add --foreground.`
      : ''
    return Promise.reject(new UserError(`${unitName(role)} did not start:\n${log}${advice}`.trim()))
  }

  beginHotRestart(role: Part): Promise<void> {
    run('systemctl', 'reload', unitName(role))
    return Promise.resolve()
  }

  async keepNames(isWanted: boolean, isUpgrade: boolean): Promise<void> {
    if (!isWanted) {
      if (!isOwn('dns')) return
      run('systemctl', 'disable', '--now', unitName('dns'))
      return removeUnits(['dns'])
    }
    const unit = namesUnitFile(this.#host, this.#node, programPath())
    const isChanged = unitText('dns') !== unit
    if (isChanged) writeUnit('dns', unit)
    if (isChanged || !isEnabled('dns')) run('systemctl', 'enable', unitName('dns'))
    if (!this.isRunning('dns')) await this.restart('dns')
    else if (isChanged || isUpgrade) await this.beginHotRestart('dns')
  }

  /** A unit can only write to a directory that existed at its start. */
  async remountDirectories(): Promise<boolean> {
    await this.restart('agent')
    return true
  }

  stop(): Promise<void> {
    if (ownParts().length > 0) run('systemctl', 'disable', '--now', ...ownParts().map(unitName))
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
    removeUnits(ownParts())
  }

  #unit(role: Role): string {
    return unitFile(this.#host, role, this.#node, programPath())
  }
}

function writeUnit(part: Part, text: string): void {
  replaceFile(unitPath(part), text, 0o644)
  chmodSync(unitPath(part), 0o644)
}

function removeUnits(parts: readonly Part[]): void {
  for (const part of parts) {
    attempt('systemctl', 'reset-failed', unitName(part))
    for (const path of [`/var/cache/${unitName(part)}`, unitPath(part)]) rmSync(path, { recursive: true, force: true })
  }
  run('systemctl', 'daemon-reload')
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

/** Lets the agent's group, and no further user, read an operator's file. A link may lead to a file of another program, which stays as it is. */
function openToAgent(path: string): void {
  const [uid, gid] = userOf('agent').split(':').slice(2, 4).map(Number)
  const isReadable = () => spawnSync('test', ['-r', path], { uid, gid, env: toolEnvironment }).status === 0
  if (isReadable()) return
  const stats = lstatSync(path)
  if (stats.isFile()) {
    chmodSync(path, (stats.mode & 0o700) | 0o040)
    run('chgrp', unitName('agent'), path)
  }
  if (!isReadable())
    throw new UserError(`The user ${unitName('agent')} cannot read ${path}, so nothing was restarted. Put a copy in its place.`)
}

function attempt(program: string, ...args: string[]) {
  const result = spawnSync(program, args, { encoding: 'utf8', env: toolEnvironment })
  if (result.error) throw new UserError(`Cannot run ${program} (${result.error.message}). Install it, or add --foreground.`)
  return result
}

function run(program: string, ...args: string[]): string {
  const { status, stdout, stderr } = attempt(program, ...args)
  if (status !== 0) throw new UserError(`${program} ${args.join(' ')} failed: ${stderr.trim()}`)
  return stdout.trim()
}
