/** Checks the names of `up --dns` at once, for `up`, `import`, `status` and `check`. The agent's result can be half a minute old. */
import { namesFaultCause, namesProblem } from '../../../../agent/operations/diagnostics/names-problems.ts'
import { splitHost } from '../../../../mesh/names/imported-hosts.ts'
import { checkNames } from '../../../../proxy/capture/names-check.ts'
import type { NamesFault } from '../../../../wire/dns/host-names.ts'
import { hostWideNames, type ImportRow, isShared } from '../../../../wire/sharing/imports.ts'
import type { StatusProblem } from '../../../../wire/views/status.ts'
import { localProblem } from '../../../local-problem.ts'
import type { Host } from '../host.ts'
import { conflictText, readRoutes } from './redirection.ts'

async function faultsOf({ settings: { dns }, dnsHost }: Host, names: readonly string[]): Promise<NamesFault[]> {
  if (!dns) return []
  const wanted = new Map(names.map(name => [name, undefined]))
  return checkNames({ dns: { host: dnsHost, port: dns.port }, isCaptured: dns.isHostWide, wanted })
}

/** Returns the reason why no name works, as a clause. */
export async function whyNamesFail(host: Host): Promise<string | undefined> {
  const [fault] = await faultsOf(host, [])
  if (!fault) return undefined
  if (fault.code === 'dns-silent')
    return `${namesFaultCause(fault)}${host.settings.joined ? ', for which the first host must run this release too' : ''}`
  const { conflict } = readRoutes()
  return conflict ? conflictText(conflict) : namesFaultCause(fault)
}

/** A service that the operator has named has its names even while it is not shared. */
const isExpected = (row: ImportRow) => row.Consent === 'listed' || isShared(row)

/** `up` is the command for this host. */
export async function nameProblems(host: Host, imports: readonly ImportRow[], up: string): Promise<StatusProblem[]> {
  const faults = await faultsOf(
    host,
    imports
      .filter(isExpected)
      .flatMap(hostWideNames)
      .map(each => splitHost(each).host),
  )
  return faults
    .map(fault => namesProblem(host.settings.name, fault, up))
    .map(({ kind, text, advice, severity }) => localProblem(kind, text, advice, severity))
}
