/**
 * /v1/coordinate: network coordinates of nodes. The agent does not measure any. Values written by clients are in the memory of the
 * leading server; the servers themselves are at the origin.
 */
import * as z from 'zod'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { empty, json, metaHeaders, type RawReply } from '../../reply.ts'
import { decodeBody, refusePeer } from '../../request.ts'
import { type Call, type Route, route, type CommonCall } from '../../route.ts'
import { filtered, handlerDemands, named, needsNothing, permission } from '../../needs.ts'

const dimensions = 8
const maxCoordinates = 10_000
const maxNameLength = 256

const Coordinate = z.object({
  node: z.string().default(''),
  segment: z.string().default(''),
  coord: z.object({
    vec: z.array(z.number()).default([]),
    error: z.number().default(0),
    adjustment: z.number().default(0),
    height: z.number().default(0),
  }),
})
type Coordinate = z.infer<typeof Coordinate>

const shared = 'coordinates are not shared between peers'
const origin = { vec: Array.from({ length: dimensions }, () => 0), error: 1.5, adjustment: 0, height: 1e-5 }

/** Coordinates written by clients, by node name. */
export class Coordinates {
  readonly #byNode = new Map<string, Coordinate>()

  set(coordinate: Coordinate): void {
    const key = coordinate.node.toLowerCase()
    if (!this.#byNode.has(key) && this.#byNode.size >= maxCoordinates) {
      throw new MeshError('unavailable', `there are already coordinates of ${maxCoordinates} nodes, the maximum`)
    }
    this.#byNode.set(key, coordinate)
  }

  of(node: string): Coordinate | undefined {
    return this.#byNode.get(node.toLowerCase())
  }
}

function known(call: Call): Coordinate[] {
  return call.agent.tables
    .nodes()
    .value.map(({ node }) => coordinateOf(call, node))
    .filter(each => each !== undefined)
}

function coordinateOf(call: CommonCall, node: string): Coordinate | undefined {
  const { coordinates, config, servers } = call.agent
  const isAgent = node === config.nodeName || (servers?.list().value ?? []).some(each => each.node === node)
  return coordinates.of(node) ?? (isAgent ? { node, segment: '', coord: origin } : undefined)
}

/** The coordinate in GET /v1/agent/self. */
export function ownCoordinate(call: CommonCall): unknown {
  return encode(Coordinate.shape.coord, coordinateOf(call, call.agent.config.nodeName)!.coord)
}

function datacenters(call: Call) {
  const { servers, config } = call.agent
  const list = servers.list().value.map(({ node }) => encode(Coordinate, { node, segment: '', coord: origin }))
  return json([{ Datacenter: config.datacenter, AreaID: 'wan', Coordinates: list }])
}

async function nodes(call: Call) {
  refusePeer(call, shared)
  const reading = await blockingRead(call, () => call.agent.tables.nodes())
  return json(
    known(call).map(each => encode(Coordinate, each)),
    metaHeaders(reading),
  )
}

async function node(call: Call) {
  refusePeer(call, shared)
  if (call.rest === '') throw badRequest('Missing node name')
  const headers = metaHeaders(await blockingRead(call, () => call.unfiltered.nodes()))
  const registered = call.agent.tables.node(call.rest).value
  const found = registered ? [coordinateOf(call, registered.node)].filter(each => each !== undefined) : []
  return found.length === 0
    ? empty({}, 404)
    : json(
        found.map(each => encode(Coordinate, each)),
        headers,
      )
}

function update(call: Call): RawReply {
  refusePeer(call, shared)
  const coordinate = decodeBody(call.body, Coordinate, { prefix: 'Request decode failed' })
  call.caller.demand('node', 'write', coordinate.node)
  const { vec, error, adjustment, height } = coordinate.coord
  if (vec.length !== dimensions) throw new MeshError('invalid', 'incompatible coordinate')
  if ([coordinate.node, coordinate.segment].some(name => name.length > maxNameLength)) {
    throw new MeshError('invalid', `the name of a node or a segment is longer than ${maxNameLength}`)
  }
  if (![...vec, error, adjustment, height].every(Number.isFinite)) throw new MeshError('invalid', 'invalid coordinate')
  call.agent.coordinates.set(coordinate)
  return empty()
}

export const coordinateRoutes: Route[] = [
  route('GET', '/v1/coordinate/datacenters', {
    needs: needsNothing('the list of servers is public'),
    what: 'returns the network coordinates of the servers',
    handler: datacenters,
  }),
  route('GET', '/v1/coordinate/nodes', {
    scope: 'partition',
    atLeader: true,
    needs: filtered,
    takes: ['index', 'wait'],
    what: 'returns the network coordinates of all nodes',
    handler: nodes,
  }),
  route('GET', '/v1/coordinate/node/*', {
    scope: 'partition',
    atLeader: true,
    needs: permission('node', 'read', named),
    takes: ['index', 'wait'],
    what: 'returns the network coordinate of a node',
    handler: node,
  }),
  route('PUT', '/v1/coordinate/update', {
    scope: 'partition',
    atLeader: true,
    needs: handlerDemands('node:write'),
    body: Coordinate,
    what: 'sets the network coordinate of a node',
    handler: update,
  }),
]
