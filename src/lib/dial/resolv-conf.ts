/** Reads the DNS settings of this host or pod. */
import { Resolver } from 'node:dns'
import { readFileSync } from 'node:fs'
import { isIP } from 'node:net'
import { isLoopbackHost } from '../net/address.ts'

export interface ResolvConf {
  servers: string[]
  search: string[]
  /** The servers that a resolver on this host forwards to. */
  uplinks: string[]
}

/** systemd-resolved, NetworkManager and Debian's dnsmasq list their servers in files of their own. */
const uplinkFiles = [
  '/run/systemd/resolve/resolv.conf',
  '/run/NetworkManager/no-stub-resolv.conf',
  '/run/dnsmasq/resolv.conf',
  '/etc/resolv.conf',
]

export function readResolvConf(): ResolvConf {
  const remoteIn = (file: string) => valuesIn(file, 'nameserver').filter(each => isIP(each) !== 0 && !isLoopbackHost(each))
  return {
    servers: new Resolver().getServers(),
    search: valuesIn('/etc/resolv.conf', 'search|domain').map(each => each.toLowerCase().replace(/\.$/, '')),
    uplinks: uplinkFiles.map(remoteIn).find(each => each.length > 0) ?? [],
  }
}

function valuesIn(file: string, keywords: string): string[] {
  try {
    const lines = readFileSync(file, 'latin1').matchAll(new RegExp(`^(?:${keywords})[ \\t]([^#;\\n]*)`, 'gm'))
    return [...lines].flatMap(([, values]) => values!.split(/\s+/).filter(Boolean))
  } catch {
    return []
  }
}
