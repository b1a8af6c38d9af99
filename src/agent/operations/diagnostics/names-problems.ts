/** Describes the faults that the check of a host's names has found (proxy/capture/names-check.ts). */
import { hostNameLimits, type NamesFault } from '../../../wire/dns/host-names.ts'
import { hostsPath } from '../../../wire/dns/hosts-file.ts'
import type { Found } from './problems.ts'

const orderAdvice = '"files" must come first in the line "hosts" of /etc/nsswitch.conf'
const stopped = 'because their root process has stopped or failed'

/** Says why no name works, as a clause. */
export function namesFaultCause({ code, detail }: NamesFault): string {
  const causes: Record<string, string> = {
    'dns-silent': `the sidecars do not answer DNS queries at ${detail}`,
    'routes-closed': `the routes for the virtual addresses are closed, ${stopped}`,
    'routes-missing': `the routes for the virtual addresses are missing, ${stopped}`,
    'rule-missing': 'the firewall rule for the virtual addresses is missing, or another rule drops their packets',
    'other-listener': 'another program or firewall rule gets the connections to virtual addresses',
    'not-captured': `the connections to virtual addresses do not reach the sidecars (${detail})`,
    'block-missing': `${hostsPath} does not have the names`,
    'hosts-private': `not every user may read ${hostsPath}, which needs the mode 644`,
    'hosts-unread': `programs do not read ${hostsPath}, so ${orderAdvice}`,
  }
  return Object.hasOwn(causes, code) ? causes[code]! : `their check fails with ${code}`
}

/** Returns the prefix of the `cause` of the problems of one host's names. */
export const namesCause = (node: string) => `names on ${node}: `

/** `up` is the command for that host. */
export function namesProblem(node: string, fault: NamesFault, up = 'isthmus up'): Found & { advice: string } {
  const { code, names = [], count = 0 } = fault
  const some = `${names.join(', ')}${count > names.length ? ` and ${count - names.length} more` : ''}`
  const problem = (text: string, advice: string) =>
    ({ kind: 'names-broken', severity: 'critical', cause: namesCause(node) + code, text, advice }) as const
  if (code === 'overridden')
    return problem(
      `Calls to ${some} bypass the mesh, because ${node} has its own address for that name.`,
      `Remove it from the other lines of ${hostsPath}, or import another --host.`,
    )
  if (code === 'diverted')
    return problem(
      `Calls to ${some} bypass the mesh, because programs on ${node} do not get the address in ${hostsPath}.`,
      `${orderAdvice}. Then flush any cache of names, such as nscd.`,
    )
  if (code === 'missing')
    return problem(
      `${hostsPath} on ${node} lacks ${some}.`,
      `If the file cannot be written, this says why: ${up} --dns. Otherwise a limit applies: a host has ${hostNameLimits.names} names, and a wildcard gives names to ${hostNameLimits.imported} services of a partner, if their name is one DNS label. Import others one by one.`,
    )
  return problem(
    `The names of --dns do not work on ${node}: ${namesFaultCause(fault)}.`,
    `To repair them, or to see the cause: ${up} --dns`,
  )
}
