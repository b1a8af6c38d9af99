/**
 * The nftables rules of `connect redirect-traffic`. Each set is one table, which is replaced or deleted in one transaction, so no other rule is touched.
 * All values were parsed as numbers or addresses.
 */
import { hostPort, type HostPort } from '../../../lib/net/address.ts'
import { capturePorts, virtualNetwork } from '../../../mesh/plan/transparent.ts'

export interface Redirection {
  /** On a shared host: only this user's connections are captured, at `address`. Otherwise all TCP of the network namespace. */
  app?: { uid: number; address: string } | undefined
  outboundPort: number
  inboundPort: number
  /** `changesOnlyPort`: only queries that are already addressed to `host` are redirected. */
  dns: (HostPort & { changesOnlyPort?: boolean }) | undefined
  /** With the proxy's, unless `proxyIds` is set. */
  excludedUids: number[]
  /** The proxy's user is excluded only with this group, so an app with the same user is still captured. */
  proxyIds?: { uid: number; gid: number } | undefined
  /** If set, other hosts reach only these UDP ports. */
  openUdpPorts?: string[] | undefined
  /** Ports may be ranges: `8000-8010`. */
  excludedInboundPorts: string[]
  excludedOutboundPorts: string[]
  excludedNetworks: string[]
}

const tableOf = (appUid: number | undefined) => `table inet isthmus${appUid === undefined ? '' : `_uid_${appUid}`}`

/** Deleting fails without the table, so it is declared first. */
export function undoRules(appUid: number | undefined): string {
  return `${tableOf(appUid)}\ndelete ${tableOf(appUid)}\n`
}

export function redirectRules(redirection: Redirection): string {
  const { app, inboundPort, excludedInboundPorts } = redirection
  const inbound = [...excludedInboundPorts.map(port => `tcp dport ${port} return`), `meta l4proto tcp redirect to :${inboundPort}`]
  const chains = [
    dnsZone(redirection),
    chain('output', outboundRules(redirection)),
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

/** No intention applies to UDP. Responses to the app's own datagrams pass. */
function udpFilter({ openUdpPorts }: Redirection): string {
  if (!openUdpPorts) return ''
  const rules = [...openUdpPorts.map(port => `udp dport ${port} return`), 'iifname != "lo" meta l4proto udp ct direction original drop']
  return chain('input', rules, 'filter', 0)
}

function outboundRules(redirection: Redirection): string[] {
  const { app, outboundPort, dns, excludedOutboundPorts, excludedNetworks } = redirection
  // A positive match: packets of the kernel have no user.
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
    // IPv6 has one loopback address, at which the sidecar of another service may listen. Nothing listens at port 1, so clients fall back to IPv4.
    ...(app ? [ofApp('meta l4proto tcp redirect to :1')] : []),
  ]
}

/** A query to a name server of the other IP version goes to that version's loopback address. */
function dnsRules({ host, port, changesOnlyPort }: NonNullable<Redirection['dns']>): string[] {
  const query = 'meta l4proto { tcp, udp } th dport 53'
  const toHost = `${query} dnat ${familyOf(host)} to ${hostPort(host, port)}`
  if (changesOnlyPort) return [`${familyOf(host)} daddr ${host} ${toHost}`]
  if (!host.startsWith('127.')) return [toHost]
  // The sidecar would not learn the interface of a link-local server, so it asks the servers of resolv.conf instead.
  const linkLocal = port === capturePorts.dnsRelay ? [`ip6 daddr fe80::/10 ${query} redirect to :${capturePorts.dns}`] : []
  return [toHost, ...linkLocal, `${query} redirect to :${port}`]
}

/** Linux does not report the original destination of a datagram, so a query reaches the sidecar with the address of its name server as the source. */
function dnsSource({ dns }: Redirection): string {
  if (dns?.port !== capturePorts.dnsRelay || dns.changesOnlyPort) return ''
  const rule = (host: string, family = familyOf(host)) =>
    `${family} daddr ${host} udp dport ${dns.port} ct status dnat snat ${family} to ct original ${family} daddr`
  return chain('postrouting', [rule(dns.host), rule('::1')], 'nat', 99)
}

/**
 * The app and the sidecar query the same name server from the same address. In one conntrack zone, a query whose source port the other has used recently
 * would inherit that flow's translation: the app's would bypass the sidecar, and the sidecar's would loop.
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

/** The default priority is before the usual -100, at which Docker and kube-proxy translate addresses. */
function chain(hook: string, rules: string[], type = 'nat', priority: number | string = -101, name = hook): string {
  return `  chain ${name} {\n${[`type ${type} hook ${hook} priority ${priority}; policy accept;`, ...rules].map(rule => `    ${rule}\n`).join('')}  }\n`
}
