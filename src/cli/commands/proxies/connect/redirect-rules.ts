/**
 * Generates the nftables rules of `connect redirect-traffic`. Each set of rules is one table, which is replaced or deleted in one
 * transaction, so no other rule is touched. Values are not escaped, because the caller has parsed them as numbers or addresses.
 */
import { hostPort, type HostPort } from '../../../../lib/net/address.ts'
import { capturePorts, virtualNetwork } from '../../../../mesh/plan/transparent.ts'

export interface Redirection {
  /**
   * Set on a host that several services share: only the connections of the user `uid` are captured, and sent to `address`. If unset, all
   * TCP traffic of the network namespace is captured.
   */
  app?: { uid: number; address: string } | undefined
  outboundPort: number
  inboundPort: number
  /** Where DNS queries are redirected. With `changesOnlyPort`, only queries that are already addressed to `host` are redirected. */
  dns: (HostPort & { changesOnlyPort?: boolean }) | undefined
  /** Users whose connections are not captured. The list includes the proxy's user unless `proxyIds` is set. */
  excludedUids: number[]
  /** If set, the proxy is excluded by user and group together, so an app with the same user but another group is still captured. */
  proxyIds?: { uid: number; gid: number } | undefined
  /** If set, other hosts reach only these UDP ports. */
  openUdpPorts?: string[] | undefined
  /** Ports may be ranges: `8000-8010`. */
  excludedInboundPorts: string[]
  excludedOutboundPorts: string[]
  excludedNetworks: string[]
}

/** Matches the packet with which a listener accepts a connection. `meta skuid` is then the listener's user. */
export const synAck = 'tcp flags & (syn | ack) == syn | ack'

const tableOf = (appUid: number | undefined) => `table inet isthmus${appUid === undefined ? '' : `_uid_${appUid}`}`

/** Returns the rules that delete the table. They declare the table first, because deleting a missing table fails. */
export function undoRules(appUid: number | undefined): string {
  return `${tableOf(appUid)}\ndelete ${tableOf(appUid)}\n`
}

export function redirectRules(redirection: Redirection): string {
  const { app, inboundPort, excludedInboundPorts } = redirection
  const inbound = [...excludedInboundPorts.map(port => `tcp dport ${port} return`), `meta l4proto tcp redirect to :${inboundPort}`]
  const chains = [
    dnsZone(redirection),
    chain('output', outboundRules(redirection)),
    listenerFilter(redirection),
    dnsSource(redirection),
    app ? '' : chain('prerouting', inbound),
    udpFilter(redirection),
  ]
  return `${undoRules(app?.uid)}${tableOf(app?.uid)} {\n${chains.join('')}}\n`
}

function exemptions({ excludedUids, proxyIds }: Redirection): string[] {
  const ofProxy = proxyIds ? [`meta skuid ${proxyIds.uid} meta skgid ${proxyIds.gid} return`] : []
  return [...ofProxy, ...excludedUids.map(uid => `meta skuid ${uid} return`)]
}

/** On a shared host, keeps another user's program that has taken the capture port from accepting the app's connections. */
function listenerFilter({ app, outboundPort, excludedUids, proxyIds }: Redirection): string {
  if (!app) return ''
  const uids = [...new Set([...(proxyIds ? [proxyIds.uid] : []), ...excludedUids])].join(', ')
  const rule = `ct status dnat ip saddr ${app.address} tcp sport ${outboundPort} ${synAck} meta skuid != { ${uids} } drop`
  return chain('output', [rule], 'filter', 0, 'listener')
}

/** Drops inbound UDP except to the open ports, because intentions do not apply to UDP. Responses to the app's own datagrams pass. */
function udpFilter({ openUdpPorts }: Redirection): string {
  if (!openUdpPorts) return ''
  const rules = [...openUdpPorts.map(port => `udp dport ${port} return`), 'iifname != "lo" meta l4proto udp ct direction original drop']
  return chain('input', rules, 'filter', 0)
}

function outboundRules(redirection: Redirection): string[] {
  const { app, outboundPort, dns, excludedOutboundPorts, excludedNetworks } = redirection
  // Match the app's user in each rule instead of exempting all others, because packets that the kernel sends have no user.
  const ofApp = (rule: string) => (app ? `meta skuid ${app.uid} ${rule}` : rule)
  const capture = `meta l4proto tcp ${app ? `dnat ip to ${app.address}` : 'redirect to '}:${outboundPort}`
  return [
    ...exemptions(redirection),
    ...excludedOutboundPorts.map(port => `tcp dport ${port} return`),
    ofApp(`ip daddr ${virtualNetwork} ${capture}`),
    ...excludedNetworks.map(network => `${familyOf(network)} daddr ${network} return`),
    ...(dns ? dnsRules(dns).map(ofApp) : []),
    'oifname "lo" return',
    ofApp(capture),
    // On a host that several services share, refuse the app's IPv6 connections instead of capturing them. IPv6 has only one loopback
    // address, where the sidecar of another service may listen. The rule redirects to port 1, where nothing listens, so clients fall back
    // to IPv4.
    ...(app ? [ofApp('meta l4proto tcp redirect to :1')] : []),
  ]
}

/** Redirects DNS queries to `host`. If that is an IPv4 loopback address, queries to IPv6 name servers go to the IPv6 loopback address. */
function dnsRules({ host, port, changesOnlyPort }: NonNullable<Redirection['dns']>): string[] {
  const query = 'meta l4proto { tcp, udp } th dport 53'
  const toHost = `${query} dnat ${familyOf(host)} to ${hostPort(host, port)}`
  if (changesOnlyPort) return [`${familyOf(host)} daddr ${host} ${toHost}`]
  if (!host.startsWith('127.')) return [toHost]
  // The sidecar cannot relay a query to a link-local name server, because it cannot learn the interface. Redirect such queries to the
  // sidecar's other DNS port, which forwards to the servers in resolv.conf.
  const linkLocal = port === capturePorts.dnsRelay ? [`ip6 daddr fe80::/10 ${query} redirect to :${capturePorts.dns}`] : []
  return [toHost, ...linkLocal, `${query} redirect to :${port}`]
}

/**
 * Rewrites the source address of a redirected query to the address of the name server that the app queried. The sidecar reads from it where
 * to relay the query, because Linux does not report the original destination of a datagram.
 */
function dnsSource({ dns }: Redirection): string {
  if (dns?.port !== capturePorts.dnsRelay || dns.changesOnlyPort) return ''
  const rule = (host: string, family = familyOf(host)) =>
    `${family} daddr ${host} udp dport ${dns.port} ct status dnat snat ${family} to ct original ${family} daddr`
  return chain('postrouting', [rule(dns.host), rule('::1')], 'nat', 99)
}

/**
 * Puts the app's DNS queries in a separate conntrack zone. The app and the sidecar query the same name server from the same address. In one
 * zone, a query from a source port that the other process used recently would inherit that flow's NAT: the app's query would bypass the
 * sidecar, and the sidecar's would loop.
 */
function dnsZone(redirection: Redirection): string {
  const { app, dns } = redirection
  const zone = 'udp dport 53 ct original zone set 53'
  return dns
    ? chain('output', app ? [`meta skuid ${app.uid} ${zone}`] : [...exemptions(redirection), zone], 'filter', 'raw', 'dns_zone')
    : ''
}

function familyOf(address: string): string {
  return address.includes(':') ? 'ip6' : 'ip'
}

/** With the default priority of -101, the chain runs before Docker and kube-proxy translate addresses at the usual -100. */
function chain(hook: string, rules: string[], type = 'nat', priority: number | string = -101, name = hook): string {
  return `  chain ${name} {\n${[`type ${type} hook ${hook} priority ${priority}; policy accept;`, ...rules].map(rule => `    ${rule}\n`).join('')}  }\n`
}
