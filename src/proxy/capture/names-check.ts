/** Tries the names of `up --dns` as a program of this host would. No partner is called, and no packet to a virtual address leaves the host. */
import { lookup, Resolver } from 'node:dns/promises'
import { readFile, stat } from 'node:fs/promises'
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import { hostPort, type HostPort } from '../../lib/net/address.ts'
import { maxFaultNames, type NamesFault, probe } from '../../wire/dns/host-names.ts'
import { hostsPath, parseHosts } from '../../wire/dns/hosts-file.ts'

const probeMs = 2000
/** Each lookup reads all of /etc/hosts, so only this many imported host names are looked up. */
const maxLookups = 100

export interface CheckedNames {
  dns: HostPort
  /** False without root, when there are only DNS answers. */
  isCaptured: boolean
  /** The names that programs must get, each with its address if the caller knows it. */
  wanted: ReadonlyMap<string, string | undefined>
}

export async function answersQueries({ host, port }: HostPort): Promise<boolean> {
  const resolver = new Resolver({ timeout: probeMs, tries: 1 })
  resolver.setServers([hostPort(host, port)])
  return (await resolver.resolve4(probe.name).catch((): string[] => [])).includes(probe.address)
}

/** Returns the first reason why no name works, or else the faults of single names. */
export async function checkNames({ dns, isCaptured, wanted }: CheckedNames): Promise<NamesFault[]> {
  if (!(await answersQueries(dns))) return [{ code: 'dns-silent', detail: hostPort(dns.host, dns.port) }]
  if (!isCaptured) return []
  const unreached = await callProbe()
  if (unreached) return [unreached]
  // This process may be root's, which can read the file in any case.
  if (
    await stat(hostsPath).then(
      ({ mode }) => (mode & 0o004) === 0,
      () => false,
    )
  )
    return [{ code: 'hosts-private' }]
  const { names, taken } = parseHosts(await readFile(hostsPath, 'latin1').catch(() => ''))
  if (names.get(probe.name) !== probe.address) return [{ code: 'block-missing' }]
  if (!(await resolvesTo(probe.name, probe.address))) return [{ code: 'hosts-unread' }]
  const overridden = [...wanted.keys()].filter(name => taken.has(name))
  const isListed = (name: string) => names.has(name) && names.get(name) === (wanted.get(name) ?? names.get(name))
  const missing = [...wanted.keys()].filter(name => !taken.has(name) && !isListed(name))
  // DNS knows no name under .consul, so the probe passes even where DNS comes before /etc/hosts. An imported host name does not.
  const imported = [...wanted.keys()].filter(name => isListed(name) && !taken.has(name) && !name.endsWith('.consul'))
  const diverted: string[] = []
  for (const name of imported.slice(0, maxLookups)) if (!(await resolvesTo(name, names.get(name)!))) diverted.push(name)
  return Object.entries({ overridden, diverted, missing })
    .filter(([, some]) => some.length > 0)
    .map(([code, some]) => ({ code, names: some.slice(0, maxFaultNames), count: some.length }))
}

async function callProbe(): Promise<NamesFault | undefined> {
  // With a loopback source, the kernel refuses any route that leaves the host.
  const socket = connect({ host: probe.address, port: 80, localAddress: '127.0.0.1', signal: AbortSignal.timeout(probeMs) })
  const reply = await text(socket).catch((error: NodeJS.ErrnoException) => error)
  if (typeof reply === 'string') return reply === probe.greeting ? undefined : { code: 'other-listener' }
  if (reply.name === 'AbortError') return { code: 'rule-missing' }
  if (reply.code === 'EHOSTUNREACH') return { code: 'routes-closed' }
  if (reply.code === 'EINVAL' || reply.code === 'ENETUNREACH') return { code: 'routes-missing' }
  return { code: 'not-captured', detail: reply.code }
}

/** True if the system's resolver returns no other address, for IPv4 or IPv6. */
async function resolvesTo(name: string, address: string): Promise<boolean> {
  const found = await lookup(name, { all: true }).catch(() => [])
  return found.length > 0 && found.every(each => each.address.replace(/^::ffff:/, '') === address)
}
