/**
 * The root part of `up --dns`: it keeps the rule, the routes and the block in /etc/hosts current. Its only input is the file in which
 * the unprivileged sidecars list the names and their port, and it opens no network connection.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { closeSync, constants, existsSync, fstatSync, lstatSync, openSync, readSync, unwatchFile, watchFile } from 'node:fs'
import { dirname, join } from 'node:path'
import { messageOf } from '../../../../lib/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { capturePorts } from '../../../../mesh/plan/transparent.ts'
import {
  decodeCapturePort,
  decodeHostNames,
  hostNameLimits,
  hostNamesFile,
  type HostNameTable,
  nowhere,
} from '../../../../wire/dns/host-names.ts'
import { hostsPath, parseHosts, readHosts } from '../../../../wire/dns/hosts-file.ts'
import type { Settings } from '../host.ts'
import { toolEnvironment } from '../installation.ts'
import { withBlock, writeHosts } from './hosts-block.ts'
import { closeRedirection, conflictText, openRedirection, readRoutes, removeRedirection } from './redirection.ts'

/** `checkMs` is the interval of a full check, which finds what no event reports, such as a deleted route. */
const times = { watchMs: 200, checkMs: 5000, settleMs: 50 } as const
const maxWrites = 5

const listPath = (directory: string) => join(directory, 'sidecars', hostNamesFile)

/** Returns undefined if there is no list. The path must not lead elsewhere, because another user controls it. */
export function readNamesList(directory: string): { names: HostNameTable; port: number | undefined } | undefined {
  const path = listPath(directory)
  if (!existsSync(path)) return undefined
  const file = openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK)
  try {
    const stats = fstatSync(file)
    if (!stats.isFile() || stats.size > hostNameLimits.fileBytes) throw new UserError(`${path} is not a list of names. Delete it.`)
    const bytes = Buffer.alloc(stats.size)
    const text = bytes.toString('latin1', 0, readSync(file, bytes))
    return { names: decodeHostNames(text), port: decodeCapturePort(text) }
  } finally {
    closeSync(file)
  }
}

/** Returns the data directory of another host of `up` that has the names of this machine. A deleted host has lost its claim. */
export function otherOwner(directory: string): string | undefined {
  const { owner } = parseHosts(readHosts())
  return owner !== undefined && owner !== directory && existsSync(join(owner, 'host.json')) ? owner : undefined
}

/** True if the host has names, or if an interrupted `--no-dns` has left them behind. False without root, which cannot change them. */
export function hasNames(directory: string, { dns }: Pick<Settings, 'dns'>): boolean {
  if (process.getuid?.() !== 0) return false
  return dns?.isHostWide === true || (existsSync(hostsPath) && parseHosts(readHosts()).owner === directory)
}

/** `change` gets the names of the present block, and returns undefined to remove it. */
function editBlock(owner: string, change: (present: HostNameTable) => HostNameTable | undefined): void {
  for (let attempt = 0; ; attempt++) {
    const text = readHosts()
    const names = change(parseHosts(text).names)
    const wanted = withBlock(text, names && { owner, names })
    if (wanted === text) return
    if (attempt === maxWrites) throw new UserError(`another program keeps changing ${hostsPath}.`)
    writeHosts(text, wanted)
  }
}

const leadingNowhere = (names: HostNameTable) => new Map(Array.from(names.keys(), name => [name, nowhere]))

/**
 * Removes the names, or makes them all fail on this host. Closed names stay in /etc/hosts, so that none leads to a public address, also
 * after a reboot. A failure only goes to `warn`, because it must not keep a host from being stopped or removed.
 */
export function endNames(directory: string, how: 'close' | 'remove', warn: (text: string) => void): void {
  const attempt = (what: string, change: () => void) => {
    try {
      if (!otherOwner(directory)) change()
    } catch (error) {
      warn(`${what} may remain: ${messageOf(error)}`)
    }
  }
  attempt(`the names in ${hostsPath}`, () => editBlock(directory, how === 'close' ? leadingNowhere : () => undefined))
  attempt('the routes and the firewall rule of --dns', () =>
    how === 'close' && !readRoutes().conflict ? closeRedirection() : removeRedirection(),
  )
}

export class NamesKeeper {
  readonly #directory: string
  readonly #report: (text: string) => void
  readonly #timer: NodeJS.Timeout
  #soon: NodeJS.Timeout | undefined
  #monitor: ChildProcess | undefined
  #failure = ''

  /** Applies the names before it returns. Failures are reported once, and retried. */
  constructor(directory: string, report: (text: string) => void) {
    this.#directory = directory
    this.#report = report
    for (const path of [listPath(directory), hostsPath]) watchFile(path, { interval: times.watchMs }, this.#checkSoon)
    this.#timer = setInterval(() => this.#check(), times.checkMs)
    this.#check()
  }

  /** Stops watching, and leaves everything in place. */
  stop(): void {
    clearInterval(this.#timer)
    clearTimeout(this.#soon)
    for (const path of [listPath(this.#directory), hostsPath]) unwatchFile(path, this.#checkSoon)
    this.#monitor?.stdout!.destroy()
    this.#monitor?.stdin!.end()
  }

  readonly #checkSoon = (): void => {
    this.#soon ??= setTimeout(() => this.#check(), times.settleMs)
  }

  #check(): void {
    clearTimeout(this.#soon)
    this.#soon = undefined
    this.#monitor ??= this.#startMonitor()
    let failure = ''
    try {
      this.#apply()
    } catch (error) {
      failure = messageOf(error)
    }
    if (failure !== this.#failure) this.#report(failure ? `The names of --dns do not work: ${failure}` : 'The names of --dns work again.')
    this.#failure = failure
  }

  /** The names are written even if the redirection fails, because they would otherwise lead to their public addresses. */
  #apply(): void {
    const directory = this.#directory
    const other = otherOwner(directory)
    if (other) throw new UserError(`the host in ${other} has the names of this machine.`)
    const list = readNamesList(directory)
    // The sidecars' user owns the directory of the list, and cannot give it away.
    const uid = lstatSync(dirname(listPath(directory)), { throwIfNoEntry: false })?.uid ?? 0
    let isOpen = false
    try {
      const routes = readRoutes()
      if (routes.conflict) {
        if (routes.state !== 'missing') removeRedirection()
        throw new UserError(`${conflictText(routes.conflict)}.`)
      }
      openRedirection(routes, { port: list?.port ?? capturePorts.outbound, uid })
      isOpen = true
    } finally {
      editBlock(directory, present => (isOpen ? (list?.names ?? present) : leadingNowhere(list?.names ?? present)))
    }
  }

  /** Notices a reload of the firewall at once. The shell's input ends when this process does, even if it is killed. */
  #startMonitor(): ChildProcess {
    const script = 'nft monitor tables & exec >&-; read -r _; kill $!'
    const monitor = spawn('/bin/sh', ['-c', script], { env: toolEnvironment, stdio: ['pipe', 'pipe', 'ignore'], detached: true })
    const forget = () => {
      monitor.stdin.end()
      if (this.#monitor === monitor) this.#monitor = undefined
    }
    monitor.on('error', forget).stdin.on('error', () => {})
    monitor.stdout.on('data', this.#checkSoon).on('end', forget)
    return monitor
  }
}
