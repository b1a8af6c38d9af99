/**
 * Keeps the names that `isthmus up --dns` has put into /etc/hosts from isthmus's own connections to peers. A partner's gateway may have the
 * name under which its web site is imported, and would then be dialled through itself.
 */
import { Resolver } from 'node:dns/promises'
import { readFile } from 'node:fs/promises'
import { readResolvConf } from './resolv-conf.ts'

/** Ends each line that isthmus has added to /etc/hosts. */
export const hostsLineTag = ' # isthmus'

/** Parses a line that isthmus has added, with any white space. An operator's line may have the same comment, but no virtual address. */
export function taggedHostsEntry(line: string): { address: string; name: string } | undefined {
  const [, address, name] = /^\s*((?:::ffff:)?2(?:4\d|5[0-5])(?:\.\d+){3})\s+([^\s#]+)\s*#\s*isthmus\s*$/.exec(line) ?? []
  return address && name ? { address, name } : undefined
}

export async function isInHostsBlock(name: string): Promise<boolean> {
  const wanted = name.toLowerCase().replace(/\.$/, '')
  const text = await readFile('/etc/hosts', 'latin1').catch(() => '')
  return text.includes(wanted) && text.split('\n').some(line => taggedHostsEntry(line)?.name === wanted)
}

/** Asks the upstream servers of a local resolver, because systemd-resolved and dnsmasq answer from /etc/hosts too. */
export async function lookUpInDns(name: string): Promise<string[]> {
  const resolver = new Resolver({ timeout: 2000, tries: 2 })
  const { uplinks } = readResolvConf()
  if (uplinks.length > 0) resolver.setServers(uplinks)
  const answers = await Promise.allSettled([resolver.resolve4(name), resolver.resolve6(name)])
  const addresses = answers.flatMap(each => (each.status === 'fulfilled' ? each.value : []))
  if (addresses.length === 0 && answers[0].status === 'rejected') throw answers[0].reason
  return addresses
}
