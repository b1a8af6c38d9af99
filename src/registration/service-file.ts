/**
 * Reads a proxy's service from a file in the format of `isthmus services register`, and expands it into the services and checks of its
 * node.
 */
import { createSocket } from 'node:dgram'
import { createServer } from 'node:net'
import { parseDocument } from '../lib/text/document.ts'
import { field } from '../lib/text/field.ts'
import { UserError } from '../lib/user-error.ts'
import { readText, type UserStreams } from '../lib/host/user-input.ts'
import { expandSidecar } from '../mesh/catalog/sidecar-service.ts'
import { hostPort, type HostPort } from '../lib/net/address.ts'
import { decode, encode } from '../lib/shape.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'
import { checkNodeService, checkServiceDefinition, definedChecks, nodeServiceOf, type ScriptSource } from '../mesh/catalog/registration.ts'
import { FileService, isTypical, ServiceFile, type ServiceDefinition } from '../mesh/catalog/service.ts'
import { sidecarId } from '../mesh/names/service-name.ts'
import type { CheckedService } from './node-checks.ts'
import { asksNothing, describeIssue } from '../mesh/config/newer-features.ts'
import { appCheckName, ipv4Loopback } from '../lib/dial/loopback.ts'
import { sourceAddressOf } from '../mesh/catalog/source-address.ts'

/** The path of a file, or the definition itself. */
export type ServiceSource = string | { name: string; port: number; meta?: object; connect?: object }

export function sourceName(source: ServiceSource): string {
  return typeof source === 'string' ? source : `--as ${source.name}`
}

/** `scripts`: whether its checks may run programs. `runsApp` is true if this process starts the app. */
export async function readService(
  source: ServiceSource,
  context: UserStreams,
  scripts: ScriptSource,
  runsApp = false,
): Promise<FileService> {
  const file = sourceName(source)
  const found = typeof source === 'string' ? await definitionsOf([source], context) : [source]
  if (found.length !== 1) throw new UserError(`${file} defines ${found.length} services; a proxy is for one: give each a file of its own`)
  const decoded = decode(FileService, found[0], { blocks: true, ignores: asksNothing })
  const problem = decoded.ok ? checkServiceDefinition(decoded.value, scripts)?.trimEnd() : decoded.issues.map(describeIssue).join('; ')
  if (!decoded.ok || problem !== undefined) throw new UserError(`${file}: ${problem}`)
  return withDefaults(decoded.value, runsApp)
}

const checkInterval = 10_000
const gatewayInterval = 2000

/** Adds the defaults: a sidecar and, if the definition has no checks, a TCP check of the app's port. */
function withDefaults(definition: ServiceDefinition, runsApp: boolean): ServiceDefinition {
  const { kind, connect } = definition
  if (!isTypical(kind)) return definition
  const app = appOf(definition)
  const hasChecks = definedChecks(definition).length > 0
  // A TCP check of 127.0.0.1 named `appCheckName` also tries ::1, so it gets a different name if the sidecar does not.
  const triesIpv6 = runsApp && !sourceAddressOf(connect?.sidecarService?.proxy ?? {})
  const name = app?.host === ipv4Loopback && !triesIpv6 ? `${appCheckName} on IPv4` : appCheckName
  const checks: CheckDefinition[] = hasChecks || !app ? [] : [{ name, tcp: hostPort(app.host, app.port), intervalMs: checkInterval }]
  return { ...definition, ...(checks.length > 0 && { checks }), connect: { ...connect, sidecarService: connect?.sidecarService ?? {} } }
}

/** Where the sidecar reaches the app; undefined for a unix socket or a gateway. */
export function appOf({ kind, port, connect }: ServiceDefinition): HostPort | undefined {
  const { localServiceAddress, localServicePort, localServiceSocketPath } = connect?.sidecarService?.proxy ?? {}
  const dialled = localServicePort || port
  if (!isTypical(kind) || !dialled || localServiceSocketPath) return undefined
  return { host: localServiceAddress || '127.0.0.1', port: dialled }
}

export function serviceIdOf({ id, name }: ServiceDefinition): string {
  return id || name
}

/** The id of the proxy of a definition: its sidecar, or the gateway itself. */
export function proxyIdOf(definition: ServiceDefinition): string {
  const serviceId = serviceIdOf(definition)
  return isTypical(definition.kind) ? sidecarId(serviceId) : serviceId
}

/**
 * Returns the services and checks that a definition puts on the node. `listensAt` is the bind address for a proxy whose advertised address
 * does not belong to this host.
 */
export function expandService(
  definition: ServiceDefinition,
  { address, listensAt, port }: { address: string; listensAt: string | undefined; port: number },
): CheckedService[] {
  const bound = (service: CheckedService['service']) =>
    listensAt === undefined || service.proxy.config?.['bind_address']
      ? service
      : { ...service, proxy: { ...service.proxy, config: { ...service.proxy.config, bind_address: listensAt } } }
  const service = nodeServiceOf(definition)
  const checks = definedChecks(definition)
  if (!isTypical(definition.kind)) {
    const dialled = hostPort(listensAt ? '127.0.0.1' : service.address || address, service.port ?? 0)
    const own = { name: 'Mesh Gateway Listening', tcp: dialled, intervalMs: gatewayInterval }
    return [{ service: bound(service), checks: checks.length > 0 ? checks : [own] }]
  }
  const given = definition.connect!.sidecarService!
  const proxy = { mode: '', meshGateway: {}, expose: {}, ...given.proxy, config: { bind_address: listensAt, ...given.proxy?.config } }
  const sidecarService = listensAt === undefined ? given : { ...given, proxy }
  const sidecar = expandSidecar({ ...definition, connect: { sidecarService } }, service, { nodeAddress: address, port: () => port })!
  const problem = checkNodeService(sidecar.service)
  if (problem !== undefined) throw new UserError(`the sidecar of ${service.service}: ${problem.trimEnd()}`)
  return [{ service, checks }, sidecar]
}

/** Port range for sidecars without a configured port. An agent assigns the lowest free port, so this file starts at the highest. */
const sidecarPorts = { min: 21_000, max: 21_255 }

export interface ReservedPort {
  port: number
  /** Releases the reservation. Call it once the proxy listens. */
  release(): void
}

/**
 * Reserves a port for the sidecar: the `former` port if it is free, or else the highest free one. Proxies that start at the same time must
 * not choose the same port, so each one binds the UDP port with the same number until it listens on the TCP port.
 */
export async function reserveSidecarPort(address: string, former?: number): Promise<ReservedPort> {
  const ports = Array.from({ length: sidecarPorts.max - sidecarPorts.min + 1 }, (_, i) => sidecarPorts.max - i)
  for (const port of former !== undefined && ports.includes(former) ? [former, ...ports] : ports) {
    const held = await holdUdp(address, port)
    if (held === undefined) continue
    if (await canListen(address, port)) return { port, release: () => held.close() }
    held.close()
  }
  throw new UserError(`no port is free for the sidecar in ${sidecarPorts.min}-${sidecarPorts.max}; give sidecar_service a port`)
}

function holdUdp(address: string, port: number): Promise<{ close(): void } | undefined> {
  const socket = createSocket(address.includes(':') ? 'udp6' : 'udp4')
  return new Promise(resolve => {
    socket.once('error', () => {
      socket.close()
      resolve(undefined)
    })
    socket.bind({ port, address, exclusive: true }, () => {
      socket.unref()
      resolve({ close: once(() => socket.close()) })
    })
  })
}

function once(work: () => void): () => void {
  let isDone = false
  return () => {
    if (!isDone) work()
    isDone = true
  }
}

/** Whether this process can listen at the address. With port 0, it tests whether the address belongs to this host. */
export function canListen(host: string, port: number): Promise<boolean> {
  const server = createServer()
  return new Promise(resolve => {
    server.once('error', () => resolve(false))
    server.listen(port, host, () => server.close(() => resolve(true)))
  })
}

export type Definition = Record<string, unknown>

/** Reads definitions from files in the format of the agent's configuration (`service: {}` or `services: []`). `check` is called with each. */
export async function definitionsOf(
  files: string[],
  context: UserStreams,
  check?: (definition: Definition, file: string) => void,
): Promise<Definition[]> {
  const found: Definition[] = []
  for (const file of files) {
    const document = parseDocument(await readText(file, context), file, ServiceFile)
    const one = field(document, 'service')
    const many = field(document, 'services')
    // In HCL, a single block gives a map and several give a list.
    const here = [one, many].flat().filter(each => each !== undefined)
    if (here.length === 0 || here.some(each => typeof each !== 'object' || each === null)) {
      throw new UserError(`${file} contains no services; put a definition under "service", or several in a list under "services"`)
    }
    for (const each of here as Definition[]) check?.(each, file)
    found.push(...here.map(each => withLists(each as Definition)))
  }
  return found
}

/** HCL cannot tell a list with one block from a single block, so lists are restored by the schema. Invalid definitions are left for the agent to report. */
function withLists(definition: Definition): Definition {
  const decoded = decode(FileService, definition, { blocks: true, ignores: asksNothing })
  return decoded.ok ? (encode(FileService, decoded.value) as Definition) : definition
}
