/** Reads the egress proxy from the environment. Errors never quote a variable's value, which may contain a password. */
import { BlockList, isIP } from 'node:net'
import { unescape } from 'node:querystring'
import { hostOfUrl, isLoopbackHost, splitHostPort } from '../net/address.ts'
import { parseNetwork } from '../net/network.ts'

export interface ProxyServer {
  host: string
  port: number
  isTls: boolean
  /** The value of Proxy-Authorization. */
  authorization: string | undefined
}

export interface ProxySettings {
  /** The environment variable that names the proxy. */
  variable: string
  /** The proxy server. Undefined if its URL is invalid. */
  server: ProxyServer | undefined
  /** Direct connections are not attempted. */
  isRequired: boolean
  bypasses(host: string, port: number): boolean
}

const ownVariable = 'ISTHMUS_HTTPS_PROXY'

export function readProxySettings(
  env: NodeJS.ProcessEnv,
  variables = [ownVariable, 'HTTPS_PROXY', 'https_proxy'],
): ProxySettings | undefined {
  const variable = variables.find(name => env[name]?.trim())
  if (variable === undefined) return undefined
  const rules = (env['NO_PROXY'] || env['no_proxy'] || '')
    .toLowerCase()
    .split(/[\s,]+/)
    .filter(Boolean)
    .map(parseBypassRule)
  return {
    variable,
    server: parseProxyUrl(env[variable]!.trim()),
    isRequired: variable === ownVariable,
    bypasses(host, port) {
      const name = host.toLowerCase().replace(/\.$/, '')
      return name === '' || isLoopbackHost(name) || rules.some(matches => matches(name, port))
    },
  }
}

function parseProxyUrl(text: string): ProxyServer | undefined {
  // Credentials end at the last @. `URL` would take a part of a password with an unescaped # or / for the host.
  const [, scheme = 'http', credentials, address] = /^(?:(\w+):\/\/)?(?:(.*)@)?(.*)$/s.exec(text)!
  if (!/^https?$/i.test(scheme) || !URL.canParse(`${scheme}://${address}`)) return undefined
  const url = new URL(`${scheme}://${address}`)
  const isTls = url.protocol === 'https:'
  const pair = credentials && credentials.replaceAll(/(?:%[\da-f]{2})+/gi, each => unescape(each)) + (credentials.includes(':') ? '' : ':')
  const authorization = pair ? `Basic ${Buffer.from(pair).toString('base64')}` : undefined
  return { host: hostOfUrl(url), port: Number(url.port || (isTls ? 443 : 80)), isTls, authorization }
}

/** One entry of NO_PROXY, with Go's rules. Names are not resolved, so a network matches only IP literals. */
function parseBypassRule(entry: string): ProxySettings['bypasses'] {
  if (entry === '*') return () => true
  const split = splitHostPort(entry)
  const matches = hostMatcher(split?.host ?? entry.replace(/^\[(.*)\]$/, '$1'))
  return (host, port) => (split === undefined || split.port === port) && matches(host)
}

function hostMatcher(pattern: string): (host: string) => boolean {
  const network = parseNetwork(isIP(pattern) === 0 ? pattern : `${pattern}/${isIP(pattern) === 6 ? 128 : 32}`)
  if (network) {
    const list = new BlockList()
    list.addSubnet(network.address, network.bits, network.family)
    return host => isIP(host) !== 0 && list.check(host, isIP(host) === 6 ? 'ipv6' : 'ipv4')
  }
  const domain = pattern.replace(/^\*\./, '.').replace(/\.$/, '')
  return host => isIP(host) === 0 && (host === domain || host.endsWith(domain.startsWith('.') ? domain : `.${domain}`))
}
