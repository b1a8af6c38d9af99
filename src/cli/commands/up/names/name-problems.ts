/** Tries the names of `up --dns` as a program of this host would, for `up`, `import`, `status` and `check`. No partner is called. */
import { lookup, Resolver } from 'node:dns/promises'
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import { messageOf } from '../../../../lib/errors.ts'
import { hostPort } from '../../../../lib/net/address.ts'
import { listed } from '../../../../lib/text/listed.ts'
import { hostNameLimits, probe } from '../../../../wire/host-names.ts'
import { hostWideNames, type ImportRow, isShared } from '../../../../wire/imports.ts'
import type { StatusProblem } from '../../../../wire/status.ts'
import { localProblem } from '../../../local-problem.ts'
import type { Host } from '../host.ts'
import { hostsPath, parseHosts, readHosts } from './hosts-block.ts'
import { captureAt, conflictText, readRoutes } from './redirection.ts'

const probeMs = 2000

export async function answersQueries({ dnsHost }: Host, port: number): Promise<boolean> {
  const resolver = new Resolver({ timeout: probeMs, tries: 1 })
  resolver.setServers([hostPort(dnsHost, port)])
  return (await resolver.resolve4(probe.name).catch((): string[] => [])).includes(probe.address)
}

/** Returns the first reason why no name works, as a clause. */
export async function whyNamesFail(host: Host): Promise<string | undefined> {
  const { dns, joined } = host.settings
  if (!dns) return undefined
  if (!(await answersQueries(host, dns.port))) {
    const condition = joined ? ', for which the first host must run this release too' : ''
    return `the sidecars do not answer DNS queries at ${hostPort(host.dnsHost, dns.port)}${condition}`
  }
  return dns.isHostWide ? whyCallsFail().catch(messageOf) : undefined
}

/** Each test needs those before it, so that neither a query nor a packet leaves the host. */
async function whyCallsFail(): Promise<string | undefined> {
  const { state, conflict } = readRoutes()
  if (conflict) return conflictText(conflict)
  if (state !== 'open') return `the routes for the virtual addresses are ${state}, because their root process has stopped or failed`
  if (parseHosts(readHosts()).names.get(probe.name) !== probe.address) return `${hostsPath} does not have the names`
  if ((await lookup(probe.name, 4).catch(() => undefined))?.address !== probe.address)
    return `programs do not read ${hostsPath}, so "files" must come first in the line "hosts" of /etc/nsswitch.conf`
  const socket = connect({ host: probe.address, port: 80, signal: AbortSignal.timeout(probeMs) })
  const reply = await text(socket).catch((error: NodeJS.ErrnoException) => error)
  if (reply === probe.greeting) return undefined
  if (typeof reply === 'string') return `another program or firewall rule gets the connections that are meant for ${captureAt}`
  return reply.name === 'AbortError'
    ? 'the firewall rule for the virtual addresses is missing, or another rule drops their packets'
    : `the connections to virtual addresses do not reach the sidecars at ${captureAt} (${reply.code})`
}

/** A service that the operator has named has its names even while it is not shared. */
const isExpected = (row: ImportRow) => row.Consent === 'listed' || isShared(row)

/** `up` is the command for this host. */
export async function nameProblems(host: Host, imports: readonly ImportRow[], up: string): Promise<StatusProblem[]> {
  const failure = await whyNamesFail(host)
  const problem = (Text: string, Advice: string) => localProblem('names-broken', Text, Advice, 'critical')
  if (failure) return [problem(`The names of --dns do not work: ${failure}.`, `To repair them, or to see the cause: ${up} --dns`)]
  if (!host.settings.dns?.isHostWide) return []
  const { names, taken } = parseHosts(readHosts())
  const wanted = [...new Set(imports.filter(isExpected).flatMap(hostWideNames))]
  const overridden = wanted.filter(name => taken.has(name))
  const missing = wanted.filter(name => !taken.has(name) && !names.has(name))
  const limit = `A wildcard gives names to ${hostNameLimits.imported} services of a partner, and only to those whose name is one DNS label.`
  const problems: StatusProblem[] = []
  if (overridden.length > 0)
    problems.push(
      problem(
        `Calls to ${listed(overridden, 5)} bypass the mesh, because this machine has its own address for that name.`,
        `Remove it from the other lines of ${hostsPath}, or import another --host.`,
      ),
    )
  if (missing.length > 0)
    problems.push(problem(`${hostsPath} lacks ${listed(missing, 5)}.`, `${limit} Import others one by one. To see another cause: ${up}`))
  return problems
}
