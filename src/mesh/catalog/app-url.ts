/** Parses the address of `share --app`. No error repeats the text, because people paste connection strings with passwords. */
import { MeshError } from '../../lib/errors.ts'

export interface AppUrl {
  /** The address in lower case, with its scheme. */
  url: string
  scheme: string
  /** The protocol of the service in the mesh. */
  protocol: string
  host: string
  port: number
  /** The Host header, if the URL names one site of a web server rather than a machine's port. */
  site: string | undefined
  /** Set if a lenient parse has assumed HTTP for a port that rarely serves it. */
  warning?: string
}

const schemes = new Map<string, { protocol: string; port?: number }>([
  ['http', { protocol: 'http', port: 80 }],
  ['https', { protocol: 'http', port: 443 }],
  ['h2c', { protocol: 'http2' }],
  ['grpc', { protocol: 'grpc' }],
  ['tcp', { protocol: 'tcp' }],
  ['postgres', { protocol: 'tcp', port: 5432 }],
  ['mysql', { protocol: 'tcp', port: 3306 }],
  ['redis', { protocol: 'tcp', port: 6379 }],
  ['ssh', { protocol: 'tcp', port: 22 }],
])

const aliases = new Map([
  ['postgresql', 'postgres'],
  ['mariadb', 'mysql'],
])

/** The usual ports of SQL Server, Oracle, AMQP, PgBouncer, Cassandra, Kafka, memcached, CockroachDB and MongoDB. */
const otherDatabasePorts = new Set([1433, 1521, 5672, 6432, 9042, 9092, 11_211, 26_257, 27_017])

/** The usual ports of SMB, LDAP and MQTT, with and without TLS. A file that omits the scheme there only gets a warning. */
const otherAppPorts = new Set([139, 389, 445, 636, 1883, 3268, 3269, 8883])

const refusal = (text: string) => new MeshError('bad-request', `The app's address ${text}.`)

/** Returns the port that a client dials for a URL. Undefined if the URL has none, and its scheme has no known default. */
export function portOfUrl(text: string): number | undefined {
  const url = URL.parse(text)
  const scheme = url?.protocol.slice(0, -1).replace(/^ws/, 'http') ?? ''
  return url?.port ? Number(url.port) : schemes.get(aliases.get(scheme) ?? scheme)?.port
}

export function parseAppUrl(given: string, { isLenient = false } = {}): AppUrl {
  const text = given
    .trim()
    .toLowerCase()
    .replace(/^:?(?=\d+$)/, 'localhost:')
  if (text.includes('@'))
    throw refusal('must not contain a user or a password. Leave them out: the partner logs in with credentials of its own')
  const [, written, name, digits, rest = ''] =
    /^(?:([a-z\d+]+):\/\/)?([\w.-]{1,253}|\[[\da-f:]{2,39}\])(?::(\d+))?([/?#].*)?$/s.exec(text) ?? []
  const scheme = aliases.get(written ?? '') ?? written ?? 'http'
  const known = schemes.get(scheme)
  if (!name || !known || !(written ?? digits))
    throw refusal(
      `must be PORT, HOST:PORT or SCHEME://HOST:PORT. The schemes are ${[...schemes.keys()].join(', ')}; tcp suits any other app`,
    )
  const port = Number(digits ?? known.port)
  if (!(port >= 1 && port <= 65_535)) throw refusal(`needs a port from 1 to 65535: write ${scheme}://HOST:PORT`)
  const usual = written ? undefined : usualScheme(port)
  const doubt =
    usual && refusal(`needs a scheme, because port ${port} rarely serves HTTP: write ${usual}://${name}:${port}, or http:// if it does`)
  if (doubt && !(isLenient && otherAppPorts.has(port))) throw doubt
  if (rest !== '' && rest !== '/') throw refusal(`must not have a path or a query, which would limit nothing. ${limitAdvice(scheme)}`)
  const isDnsName = !/^[\d.]+$|^\[/.test(name)
  const isSite = isDnsName && (scheme === 'https' || (scheme === 'http' && digits === undefined && name.includes('.')))
  return {
    url: `${scheme}://${name}${digits === undefined ? '' : `:${port}`}`,
    scheme,
    protocol: known.protocol,
    host: name.replaceAll(/[[\]]/g, ''),
    port,
    site: isSite ? `${name}${port === known.port ? '' : `:${port}`}` : undefined,
    ...(doubt && { warning: doubt.message }),
  }
}

export function parseServerName(given: string): string {
  if (/^(?=.{1,253}$)\w[\w-]*(?:\.[\w-]+)*$/.test(given)) return given.toLowerCase()
  throw new MeshError('bad-request', "The app's server name must be a host name without a port or a wildcard, such as nas.corp.example.")
}

function usualScheme(port: number): string | undefined {
  if (otherDatabasePorts.has(port) || otherAppPorts.has(port)) return 'tcp'
  return [...schemes].find(([, each]) => each.protocol === 'tcp' && each.port === port)?.[0]
}

function limitAdvice(scheme: string): string {
  if (schemes.get(scheme)!.protocol !== 'tcp') return 'Leave it out, and limit the share with --path'
  return `Leave it out, and give the partner ${scheme === 'ssh' ? 'an account' : 'a database role'} that may use only what it needs`
}
