/** The flag `--dns` of `isthmus up`. src/cli/README.md explains how the parts work together. */
import { createSocket } from 'node:dgram'
import { accessSync, constants } from 'node:fs'
import { listeningAddresses } from '../../../../lib/dial/listeners.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { listed } from '../../../../lib/text/listed.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { answersQueries } from '../../../../proxy/capture/names-check.ts'
import { hostsPath, parseHosts, readHosts } from '../../../../wire/dns/hosts-file.ts'
import { poll } from '../../../poll.ts'
import type { Host } from '../host.ts'
import { nextPort } from '../settings.ts'
import type { Phases, Report, Up } from '../step.ts'
import { endNames, hasNames, otherOwner } from './keeper.ts'
import { whyNamesFail } from './name-problems.ts'
import { checkRule, conflictText, readRoutes } from './redirection.ts'

const usualPort = 8600
/** How long the names may take to work. A run without the flag only warns, and may be that of a package's upgrade. */
const waitMs = { withFlag: 30_000, without: 10_000 } as const

export async function dnsStep(up: Up<{ dns?: boolean }>): Promise<Phases> {
  const { host, runner, flags, former, context } = up
  const isWanted = flags.dns ?? former.dns !== undefined
  const runsKeeper = isWanted && runner.hasRoot
  // Another container of this network namespace can run `isthmus keep-names`, so that no process of this host needs root.
  const hasExternalKeeper = !runner.hasRoot && context.env['ISTHMUS_NAMES_KEEPER'] === 'external'
  const isHostWide = runsKeeper || (isWanted && hasExternalKeeper)
  // Stored settings must not stop a host, whose ports still work.
  const complain = (error: unknown) => (flags.dns ? up.fail(error) : up.warn(error))
  if (isWanted && process.platform !== 'linux')
    throw new UserError('--dns needs Linux. To look a port up, run: isthmus resolve SERVICE@PEER')
  if (runsKeeper) {
    runner.demandRootProgram()
    try {
      checkMachine(host)
    } catch (error) {
      complain(error)
    }
  }
  // Repeating the flag moves a port that another program has taken.
  const keptPort =
    former.dns && (!flags.dns || (await answersQueries({ host: host.dnsHost, port: former.dns.port }))) ? former.dns.port : undefined
  host.settings.dns = isWanted ? { port: keptPort ?? (await freePort(host, former.dns?.port)), isHostWide } : undefined
  const activate = async (): Promise<Report> => {
    const isUpgrade = former.applied?.program !== host.settings.applied?.program
    await runner.keepNames(runsKeeper, isUpgrade)
    if (!isHostWide && runner.hasRoot && hasNames(host.directory, former)) removeNames(up)
    if (!isWanted) return {}
    let failure: string | undefined
    await poll(async () => (failure = await whyNamesFail(host)) === undefined, flags.dns ? waitMs.withFlag : waitMs.without)
    if (failure === undefined) return { lines: flags.dns ? successLines(host) : [] }
    const advice = hasExternalKeeper
      ? `Check that "isthmus keep-names ${host.directory}" runs as root, with this network namespace and this ${hostsPath}, and read its output.`
      : `For more, read ${runner.logPlace('dns', 'sidecars')}`
    return complain(new UserError(`The names of --dns do not work: ${failure}. ${advice}`)) ?? {}
  }
  return { activate }
}

function removeNames({ host, warn }: Up<unknown>): void {
  const imported = [...parseHosts(readHosts()).names.keys()].filter(name => !name.endsWith('.consul'))
  endNames(host.directory, 'remove', warn)
  if (imported.length > 0) warn(`programs now resolve ${listed(imported, 5)} by DNS, so their calls leave the mesh.`)
}

/** Throws if the names cannot work on this machine. */
function checkMachine({ directory }: Host): void {
  try {
    accessSync(hostsPath, constants.W_OK)
  } catch (error) {
    throw new UserError(`--dns cannot write ${hostsPath} (${messageOf(error)}). Make it a writable file, or use: isthmus import --listen`)
  }
  const other = otherOwner(directory)
  if (other) throw new UserError(`The host in ${other} has the names of this machine. First run there: isthmus up --no-dns`)
  const { conflict } = readRoutes()
  if (conflict) throw new UserError(`--dns cannot work, because ${conflictText(conflict)}. Use ports instead: isthmus import --listen`)
  checkRule()
}

async function freePort({ dnsHost }: Host, first = usualPort): Promise<number> {
  const isFreeForUdp = (port: number) =>
    new Promise<boolean>(resolve => {
      const socket = createSocket('udp4')
      socket.on('error', () => socket.close(() => resolve(false))).bind(port, dnsHost, () => socket.close(() => resolve(true)))
    })
  for (let port = first; port < 65_536; port = nextPort(port))
    if ((await listeningAddresses(port)).length === 0 && (await isFreeForUdp(port))) return port
  throw new UserError(`--dns finds no free port on ${dnsHost}. Check that this host has that address.`)
}

function successLines({ dnsHost, settings: { dns } }: Host): string[] {
  const dig = `dig @${dnsHost} -p ${dns!.port} SERVICE.virtual.PEER.consul`
  if (!dns!.isHostWide) return [`Without root, --dns only answers queries on loopback. To get the port of "import --listen": ${dig} SRV`]
  return [
    'Every program of this host can call SERVICE.virtual.PEER.consul at any port, after: isthmus import SERVICE@PEER --for host',
    `To look a name up: ${dig}`,
  ]
}
