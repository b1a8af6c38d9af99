/**
 * GET /v1/isthmus/tap: a stream of the requests that the proxies of one service handle (mesh/telemetry/tap.ts). Request paths reveal more
 * than the catalog does, so a tap needs `service:write`, with which the token could run such a proxy itself.
 */
import type { ServerResponse } from 'node:http'
import { MeshError } from '../../../../../lib/errors.ts'
import { visible } from '../../../../../lib/text/escaped-text.ts'
import { encode } from '../../../../../lib/shape.ts'
import { relativeTo } from '../../../../../mesh/config/entry-partition.ts'
import { parseServiceName, type ServiceName } from '../../../../../mesh/explain/why-report.ts'
import { byteString } from '../../../../../mesh/match/path.ts'
import { tapLimits, TapLine, type Tap } from '../../../../../mesh/telemetry/tap.ts'
import { isSameName, shown } from '../../../../../mesh/names/service-name.ts'
import type { TapReader } from '../../../../mesh/traffic/taps.ts'
import { badRequest } from '../../errors.ts'
import { permissions, type Asked } from '../../needs.ts'
import type { RawReply } from '../../reply.ts'
import { type Call, type Route, route } from '../../route.ts'

/** Requests are skipped while more than this many bytes are buffered for a slow reader. */
const behindBytes = 256 * 1024

/** Parses the source or destination parameter. Undefined means any service. */
function nameOf({ query, unfiltered }: Asked, parameter: 'source' | 'destination'): ServiceName | undefined {
  const text = query.get(parameter)
  if (text === '' || text === '*') return undefined
  const name = text.length > tapLimits.textLength ? undefined : parseServiceName(text)
  if (name === undefined || name.service === '*') throw badRequest(`The ${parameter} is not valid: write SERVICE, SERVICE@PEER or *`)
  return relativeTo(name, unfiltered.partitionName)
}

const isLocal = (name: ServiceName | undefined): name is ServiceName & { peer: '' } => name?.peer === '' && !name.partition

/** Chooses the proxies that report: the source's if it is a service of this partition, else the destination's. */
function tapped(asked: Asked): Pick<Tap, 'door' | 'caller' | 'destination'> & { service: string } {
  const [source, destination] = [nameOf(asked, 'source'), nameOf(asked, 'destination')]
  if (isLocal(source)) {
    const door = asked.query.get('destination') === '' ? '' : 'outbound'
    return { service: source.service, door, caller: '', destination: destination ? shown(destination) : '' }
  }
  if (!isLocal(destination) && (source?.partition ?? destination?.partition))
    throw badRequest('A tap needs a service of this partition: name one as source or destination, or choose the other with --partition')
  if (!isLocal(destination)) throw badRequest('A tap needs a service of this cluster: name one as source or destination, without @PEER')
  return { service: destination.service, door: 'inbound', caller: source ? shown(source) : '', destination: '' }
}

function tap(call: Call): RawReply {
  const { service, ...ends } = tapped(call)
  const { query, unfiltered, agent } = call
  const pathPrefix = byteString(query.get('path-prefix'))
  if (!/^(?:\/[^?]*)?$/.test(pathPrefix) || pathPrefix.length > tapLimits.textLength)
    throw badRequest(`The path is not valid: write up to ${tapLimits.textLength} characters that begin with a slash, without a query`)
  const proxies = [...unfiltered.connectInstances(service).value, ...unfiltered.instances(service).value].filter(
    ({ service: { kind, proxy, service: name } }) =>
      (kind === 'connect-proxy' || kind?.endsWith('-gateway')) && isSameName(proxy.destinationServiceName || name, service),
  )
  if (proxies.length === 0)
    throw new MeshError(
      'not-found',
      `No sidecar or gateway of ${visible(JSON.stringify(service))} is registered: check the name with "isthmus catalog services"`,
    )
  // Check each spelling: names that differ in case are one service in the mesh, but not in ACL rules.
  const names = new Set(proxies.map(each => each.service.proxy.destinationServiceName || each.service.service))
  call.caller.demandAll([...names].map(name => ({ resource: 'service', access: 'write', name })))
  agent.traffic.taps.demandRoom(service)
  return {
    kind: 'stream',
    status: 200,
    headers: { 'Content-Type': 'application/x-ndjson', 'Cache-Control': 'no-store' },
    start(response) {
      if (response.destroyed) return
      const reader = readerOf(response)
      reader.write([{ kind: 'open', count: proxies.length }])
      const open = agent.traffic.taps.open(service, { ...ends, pathPrefix, onlyFailed: query.has('failed') }, reader)
      response.once('close', () => open.close())
    },
  }
}

function readerOf(response: ServerResponse): TapReader {
  let skipped = 0
  return {
    write(lines) {
      if (response.writableEnded) return
      if (response.writableLength > behindBytes) {
        for (const { kind, count = 1 } of lines) if (kind === 'request' || kind === 'skipped') skipped += count
        return
      }
      const all: readonly TapLine[] = skipped === 0 ? lines : [{ kind: 'skipped', count: skipped }, ...lines]
      skipped = 0
      response.write(all.map(line => `${visible(JSON.stringify(encode(TapLine, line)))}\n`).join(''))
    },
    end: () => response.end(),
  }
}

export const tapRoutes: Route[] = [
  route('GET', '/v1/isthmus/tap', {
    scope: 'partition',
    // Taps are served by the leader, so that all proxies report to the server that has the reader.
    atLeader: true,
    needs: permissions((asked, caller) => {
      // Refuse an unknown token before the names are validated.
      caller.demandAll([])
      return [{ resource: 'service', access: 'write', name: tapped(asked).service }]
    }),
    what: 'streams the requests from source to destination, named as for `isthmus tap`',
    handler: tap,
    takes: ['source', 'destination', 'path-prefix', 'failed'],
    plain: true,
  }),
]
