/** Runs the processes of a host as systemd units, each with its own user. It changes no unit or user that it has not created. */
import { spawnSync } from 'node:child_process'
import { chmodSync, existsSync, readFileSync, rmSync, readdirSync } from 'node:fs'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CliContext } from '../../context.ts'
import { programPath } from './converge.ts'
import { roles, type Host, type Role, type Runner } from './host.ts'
import { unitFile, unitMark, unitName } from './unit-file.ts'

const userComment = 'created by isthmus up'

const unitPath = (role: Role) => `/etc/systemd/system/${unitName(role)}.service`
const unitText = (role: Role) => (existsSync(unitPath(role)) ? readFileSync(unitPath(role), 'utf8') : '')
const ownRoles = () => roles.filter(role => unitText(role).startsWith(unitMark))
const userOf = (role: Role) => attempt('getent', 'passwd', unitName(role)).stdout

export function hasSystemd(): boolean {
  return existsSync('/run/systemd/system')
}

/** Returns the data directory of the units that `up` has installed, if there are any. */
export function installedDirectory(): string | undefined {
  const [role] = ownRoles()
  return role && unitText(role).split('\n')[0]!.slice(unitMark.length)
}

export class Systemd implements Runner {
  readonly #host: Host
  /** Units do not inherit the shell's variables, so the settings of an egress proxy are stored. */
  readonly #environment: string
  #formerBackupDir: string | undefined

  constructor(host: Host, { env }: CliContext) {
    this.#host = host
    this.#formerBackupDir = host.settings.backupDir
    const proxies = Object.entries(env).filter(([name, value]) => /^(?:https|all|no)_proxy$/i.test(name) && value)
    const lines = proxies.map(([name, value]) => `${name}=${JSON.stringify(value)}\n`)
    this.#environment = host.exists ? host.read('environment') : lines.join('')
  }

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
    return /^ExecStart=.*/m.exec(this.#unit(role))![0] + this.#environment
  }

  install(): void {
    const host = this.#host
    host.write('environment', this.#environment, 0o600)
    const changed = roles.filter(role => unitText(role) !== this.#unit(role))
    for (const role of changed) {
      const name = unitName(role)
      if (!userOf(role)) run('useradd', '--system', '--user-group', '-M', '-d', '/nonexistent', '-s', '/bin/false', '-c', userComment, name)
      run('chown', '-hR', `${name}:`, host.path(role), ...(role === 'agent' ? [] : [host.path(`${role}.token`)]))
      replaceFile(unitPath(role), this.#unit(role), 0o644)
      chmodSync(unitPath(role), 0o644)
    }
    if (this.#formerBackupDir !== host.settings.backupDir) giveBackups(this.#formerBackupDir, 'root')
    giveBackups(host.settings.backupDir, unitName('agent'))
    this.#formerBackupDir = host.settings.backupDir
    // Enabling also makes systemd read the units again.
    if (changed.length > 0 || roles.some(role => attempt('systemctl', 'is-enabled', unitName(role)).status !== 0))
      run('systemctl', 'enable', ...roles.map(unitName))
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

  beginHotRestart(role: Role): void {
    run('systemctl', 'reload', unitName(role))
  }

  stop(): Promise<void> {
    if (ownRoles().length > 0) run('systemctl', 'disable', '--now', ...ownRoles().map(unitName))
    return Promise.resolve()
  }

  uninstall(): void {
    // The next user that is created may get the agent's id.
    giveBackups(this.#host.settings.backupDir, 'root')
    for (const role of roles) if (userOf(role).includes(userComment)) run('userdel', unitName(role))
    for (const role of ownRoles()) {
      attempt('systemctl', 'reset-failed', unitName(role))
      for (const path of [`/var/cache/${unitName(role)}`, unitPath(role)]) rmSync(path, { recursive: true, force: true })
    }
    run('systemctl', 'daemon-reload')
  }

  #unit(role: Role): string {
    return unitFile(this.#host, role, process.execPath, programPath())
  }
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
