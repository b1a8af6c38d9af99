/**
 * Passes the ports of the sidecar's configured upstreams to child processes and worker threads in the environment, so that they can reach
 * mesh names. If the app starts before the sidecar has its plan (its configuration), the environment names a file instead, which is written
 * when the plan arrives. For any other name, children ask the port broker (port-broker.ts).
 */
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { json } from 'node:stream/consumers'
import { LineReader } from '../lib/text/line-reader.ts'
import { replaceFile } from '../lib/host/replace-file.ts'
import type { HostNames, Place } from '../mesh/plan/mesh-names.ts'
import { nameKey } from '../mesh/names/service-name.ts'
import { names } from '../mesh/snapshot/resource-names.ts'
import type { ListenAddress } from '../proxy/sockets/listener.ts'
import { reaches, type NamedPort, type UpstreamPorts } from './upstream-ports.ts'

const variable = 'ISTHMUS_MESH_PORTS'
const placeVariable = 'ISTHMUS_MESH_PLACE'
const fileVariable = 'ISTHMUS_MESH_PORTS_FILE'
/** This variable holds `PORT SECRET` of the port broker (port-broker.ts). */
export const brokerVariable = 'ISTHMUS_MESH_BROKER'
/** The key with which a child asks the port broker for the imported hosts. The broker responds at once, and again after each change. */
export const hostsKey = '?hosts'
/** Longest value to put into a variable. The system refuses to start a program with a variable of more than 128 KiB. */
const maxLength = 65_536
/**
 * Maximum length of a line from the broker. The imported hosts reached the sidecar in one line of its configuration snapshot, so the limit
 * for such a line is enough.
 */
const snapshotLineLength = 4 * 1024 * 1024

/**
 * One upstream. `spare` is present only if the mesh could not listen at the upstream's address. It is then the fallback address, or null if
 * there is none.
 */
type Row = [name: string, protocol: string, address: string, port: number, socketPath: string, spare?: ListenAddress | null]

interface Passed {
  rows: Row[]
  place: Place | undefined
}

let promisedFile: string | undefined

/** Puts into the environment the name of a file that will hold the upstream ports. Call this if the app starts before the plan has arrived. */
export function promisePorts(): void {
  // Remove variables that were inherited from a parent that runs another service.
  for (const name of [variable, placeVariable, fileVariable]) delete process.env[name]
  promisedFile = makeFile()
  if (promisedFile) process.env[fileVariable] = promisedFile
}

function makeFile(): string | undefined {
  try {
    const directory = mkdtempSync(join(tmpdir(), 'isthmus-ports-'))
    process.once('exit', () => rmSync(directory, { recursive: true, force: true }))
    return join(directory, 'ports.json')
  } catch {
    // Without a temporary directory, the app's workers can reach upstreams only by their ports.
    return undefined
  }
}

/**
 * Returns environment variables that list no upstream ports. A child that gets them asks the broker for every name, and does not use the
 * ports of an ancestor process that runs another service.
 */
export function placeOnly(place: Place): Record<string, string> {
  return variablesOf([], place)
}

export function rowOf(upstream: NamedPort & { name: string }): Row {
  const { address, socketPath = '' } = upstream.listen
  const row = [nameKey(upstream.name), upstream.protocol, address, upstream.port() ?? 0, socketPath] as const
  return upstream.isBound() ? [...row] : [...row, upstream.spare() ?? null]
}

export function passPortsOn(upstreams: Iterable<NamedPort & { name: string }>, place: Place): void {
  Object.assign(process.env, variablesOf([...upstreams].map(rowOf), place))
}

/**
 * Builds the environment variables for children. If the imported hosts do not fit into a variable, they are written to a file. They cannot
 * be left out, because a child would then resolve these names in public DNS and bypass the mesh.
 */
function variablesOf(rows: Row[], { partition, datacenter, importedHosts, localHosts, namedPorts }: Place): Record<string, string> {
  const place = { partition, datacenter, importedHosts, localHosts, namedPorts }
  const fits = (value: object) => JSON.stringify(value).length <= maxLength
  if (!fits(place)) promisedFile ??= makeFile()
  try {
    if (promisedFile && (rows.length > 0 || importedHosts || namedPorts))
      replaceFile(promisedFile, JSON.stringify({ rows, place } satisfies Passed), 0o600, { durable: false })
  } catch {
    // The disk is full, or the directory was removed. The write is tried again with the next plan.
  }
  return {
    [variable]: JSON.stringify(fits(rows) && fits(place) ? rows : []),
    [placeVariable]: JSON.stringify(fits(place) ? place : { partition, datacenter }),
    [fileVariable]: promisedFile ?? '',
  }
}

/**
 * Returns the upstream ports that this child process or worker thread has inherited. `absence` says, for error messages, where the mesh
 * runs.
 */
export function inheritedPorts(absence: string): UpstreamPorts {
  const place = process.env[placeVariable]
  const rows = JSON.parse(process.env[variable] ?? '[]') as Row[]
  let known = tableOf({ rows, place: place === undefined ? undefined : (JSON.parse(place) as Place) })
  let awaitedFile = rows.length === 0 ? process.env[fileVariable] || undefined : undefined
  const broker = process.env[brokerVariable] ?? ''
  const table = () => {
    const passed = awaitedFile === undefined ? undefined : readPassed(awaitedFile)
    if (passed) [known, awaitedFile] = [tableOf(passed), undefined]
    return known
  }
  let hosts: HostNames | undefined
  if (broker !== '') followHosts(broker, latest => (hosts = latest))
  return {
    get place() {
      const passed = table().place
      return passed && hosts ? { partition: passed.partition, datacenter: passed.datacenter, ...hosts } : passed
    },
    at: (host, port) => table().moved.find(({ listen }) => !listen.socketPath && listen.port === port && reaches(host, listen.address)),
    atPath: path => table().moved.find(({ listen }) => listen.socketPath === path),
    named: name => table().ports.get(names.of(name)),
    resolve: name => askBroker(broker, names.of(name)).catch(() => `the mesh does not respond; ${absence}`),
  }
}

/**
 * Subscribes to changes of the imported hosts. Otherwise a long-running child would bypass the mesh for a host that is imported after its
 * start.
 */
function followHosts(broker: string, onHosts: (hosts: HostNames) => void): void {
  const socket = dialBroker(broker, hostsKey)
  const lines = new LineReader(snapshotLineLength, line => onHosts(JSON.parse(line) as HostNames))
  socket.unref().on('error', () => {})
  socket.on('data', (chunk: Buffer) => {
    try {
      lines.push(chunk)
    } catch {
      socket.destroy()
    }
  })
}

function dialBroker(broker: string, key: string): Socket {
  const [port, secret] = broker.split(' ')
  const socket = connect(Number(port), '127.0.0.1')
  socket.write(`${secret} ${key}\n`)
  return socket
}

/** Asks the broker again for each connection, because a cached port might have been closed and then bound by another program. */
async function askBroker(broker: string, key: string): Promise<NamedPort | string> {
  const response = (await json(dialBroker(broker, key))) as Row | string
  return typeof response === 'string' ? response : portOf(response)
}

function portOf([, protocol, address, port, socketPath, spare]: Row): NamedPort {
  return {
    protocol,
    listen: { address, port, socketPath },
    port: () => port,
    isBound: () => spare === undefined,
    spare: () => spare ?? undefined,
  }
}

function tableOf({ rows, place }: Passed): { ports: Map<string, NamedPort>; moved: NamedPort[]; place: Place | undefined } {
  const ports = new Map(rows.map(row => [row[0], portOf(row)]))
  return { ports, moved: [...ports.values()].filter(each => !each.isBound()), place }
}

function readPassed(file: string): Passed | undefined {
  try {
    return JSON.parse(readFileSync(file, 'utf8')) as Passed
  } catch {
    return undefined
  }
}
