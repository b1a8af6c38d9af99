/**
 * Builds the environment variables that send the HTTP and gRPC calls of the program of `isthmus run` through its sidecar. Calls to hosts
 * outside the mesh must take the same route as without `isthmus run`, such as through a corporate proxy.
 */
import { existsSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { addedProxyVariable } from '../../in-process/hidden-proxy.ts'
import { placeOnly } from '../../in-process/inherited-ports.ts'
import { hostPort } from '../../lib/net/address.ts'
import { domainOf, hostKey, isInDomain } from '../../mesh/names/imported-hosts.ts'
import { parseImportedHost, type Place } from '../../mesh/plan/mesh-names.ts'
import { names } from '../../mesh/snapshot/snapshot.ts'
import { readFormerProxy, type FormerProxy } from '../../proxy/by-name/pass-through.ts'

type Environment = Record<string, string | undefined>

/** A kind of client library. Each kind reads different proxy settings. */
type Client = 'http' | 'https' | 'grpc' | 'Java http' | 'Java https'

const loopback = ['localhost', '127.0.0.1', '::1']
/** DNS domains that the agent resolves, such as service.consul. Calls to them need not go through the sidecar. */
const catalogDomains = ['service', 'node', 'query'].map(kind => `${kind}.consul`)

/** The proxy that each kind of client uses without `isthmus run`. */
function formerProxiesOf(env: Environment): Record<Client, FormerProxy | undefined> {
  const read = (...variables: string[]) =>
    readFormerProxy(
      env,
      variables.flatMap(name => [name, name.toUpperCase()]),
    )
  return {
    http: read('http_proxy', 'all_proxy'),
    https: read('https_proxy', 'all_proxy'),
    grpc: readFormerProxy(env['no_grpc_proxy'] ? { ...env, no_proxy: env['no_grpc_proxy'], NO_PROXY: '' } : env, [
      'grpc_proxy',
      'https_proxy',
      'http_proxy',
    ]),
    'Java http': javaProxy('http', env),
    'Java https': javaProxy('https', env),
  }
}

function javaProperty(name: string, env: Environment): string | undefined {
  const option = `-D${name}=`
  const words = (env['JAVA_TOOL_OPTIONS'] ?? '').replaceAll(/["']/g, '').split(/\s+/)
  return words.findLast(word => word.startsWith(option))?.slice(option.length)
}

function javaProxy(scheme: 'http' | 'https', env: Environment): FormerProxy | undefined {
  const host = javaProperty(`${scheme}.proxyHost`, env)
  const url = host && hostPort(host, Number(javaProperty(`${scheme}.proxyPort`, env) ?? (scheme === 'http' ? 80 : 443)))
  const bypassed = javaProperty('http.nonProxyHosts', env)?.replaceAll('|', ',')
  return readFormerProxy({ JAVA_TOOL_OPTIONS: url, no_proxy: bypassed }, ['JAVA_TOOL_OPTIONS'])
}

/**
 * Returns the HTTP proxy ports that the sidecar must open. Each port's name maps to the proxy that its clients use without `isthmus run`. A
 * request does not show which setting sent it to the sidecar, so each kind of client gets its own port. If no client had a proxy, one port
 * serves all.
 */
export function proxyPorts(env: Environment): Map<string, FormerProxy | undefined> {
  const all = Object.entries(formerProxiesOf(env))
  return new Map(
    all.some(([, former]) => former) ? all.map(([client, former]) => [`${client} proxy`, former]) : [['http proxy', undefined]],
  )
}

/** Returns the variables to add to the program's environment. `portOf` returns the sidecar's port for a name from `proxyPorts`. */
export function proxyEnvironment(
  host: string,
  portOf: (name: string) => number | undefined,
  place: Place,
  env: Environment,
): Record<string, string> {
  const former = formerProxiesOf(env)
  const port = (client: Client) => portOf(`${client} proxy`) ?? portOf('http proxy')!
  const url = (client: Client) => `http://${hostPort(host, port(client))}`
  // A client keeps using its former proxy directly if the sidecar does not support that proxy's protocol.
  const keeps = (client: Client) => former[client] !== undefined && former[client].server === undefined
  const bypassed = (list = '') => [...new Set([...withoutMeshNames(list.split(/[\s,|]+/), place), ...loopback])]
  const noProxy = bypassed(env['no_proxy'] || env['NO_PROXY']).join(',')
  const added = (name: string, options: string) => ({ [name]: `${env[name] ?? ''} ${options}`.trim() })
  const java = (['http', 'https'] as const).map(scheme => `-D${scheme}.proxyHost=${host} -D${scheme}.proxyPort=${port(`Java ${scheme}`)}`)
  const javaBypassed = javaProperty('http.nonProxyHosts', env)
  if (javaBypassed)
    java.push(
      `-Dhttp.nonProxyHosts=${bypassed(javaBypassed)
        .map(each => each.replace(/^\./, '*.'))
        .join('|')}`,
    )
  return {
    http_proxy: url('http'),
    HTTP_PROXY: url('http'),
    ...(!keeps('https') && { https_proxy: url('https'), HTTPS_PROXY: url('https') }),
    [addedProxyVariable]: former.https ? '' : url('https'),
    ...(!keeps('grpc') && { grpc_proxy: url('grpc') }),
    no_proxy: noProxy,
    NO_PROXY: noProxy,
    ...(env['no_grpc_proxy'] && { no_grpc_proxy: bypassed(env['no_grpc_proxy']).join(',') }),
    ...added('JAVA_TOOL_OPTIONS', java.join(' ')),
    ...added('NODE_OPTIONS', `--require ${JSON.stringify(hookFile())}`),
    ...placeOnly(place),
  }
}

/**
 * Removes the `no_proxy` entries that would make calls to mesh names bypass the sidecar. The sidecar still applies these entries to hosts
 * outside the mesh.
 */
function withoutMeshNames(entries: readonly string[], place: Place): string[] {
  return entries.flatMap(entry => {
    const domain = hostKey(entry.replace(/^\*?\.?|:\d+$/g, ''))
    if (domain === 'consul') return catalogDomains.map(each => `.${each}`)
    const isOfMesh = isInDomain(domain, 'consul') && !/(?:^|\.)(?:service|node|query)\./.test(domain)
    const isImported = parseImportedHost(domain, place) ?? place.importedHosts?.some(each => isInDomain(domainOf(each), domain))
    return domain === '' || isOfMesh || isImported ? [] : entry
  })
}

/** Finds the script that Node programs preload. Its relative path depends on whether this code runs from the bundle or from dist/src. */
function hookFile(): string | undefined {
  return ['../in-process/', '../../../bin/in-process/']
    .map(folder => fileURLToPath(new URL(`${folder}child-hook.cjs`, import.meta.url)))
    .find(file => existsSync(file))
}

/** Returns the name of the environment variable that holds an upstream's port, such as `DB_WEST_PORT` for db@west. */
export function portVariable(upstream: string): string {
  const { service, peer, partition } = names.parse(upstream)
  return [service, peer || partition || [], 'port'].flat().join('_').toUpperCase().replaceAll(/\W/g, '_')
}
