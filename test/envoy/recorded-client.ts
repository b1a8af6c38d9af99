// An xDS client that asks as an Envoy does: for all clusters and listeners, then for the endpoints, routes and secrets that those name.
import { Client, credentials } from '@grpc/grpc-js'
import { resourceTypes, type ResourceType } from '../../src/mesh/envoy/forms.ts'
import { bytesOf, jsonOf } from '../../src/wire/envoy/messages.ts'
import { discoveryService } from '../../src/wire/envoy/service.ts'
import { within } from '../support/until.ts'

/** In Envoy's JSON form. */
export type Resources = [type: ResourceType, resource: any][]

const same = (bytes: Buffer) => bytes
const urlOf = (type: ResourceType) => `type.googleapis.com/${resourceTypes[type]}`
const types = Object.keys(resourceTypes) as ResourceType[]
export const nameOf = (resource: any): string => resource.name ?? resource.cluster_name

function namedIn(value: any): [ResourceType, string][] {
  if (typeof value !== 'object') return []
  if (value.sds_config) return [['secret', value.name]]
  if (value.route_config_name) return [['routes', value.route_config_name]]
  const inside = Object.values(value).flatMap(namedIn)
  return value.eds_cluster_config ? [['endpoints', value.name], ...inside] : inside
}

/** Resolves when every resource that another one names has arrived. */
export async function resourcesOf(grpcPort: number, id: string): Promise<Resources> {
  const client = new Client(`127.0.0.1:${grpcPort}`, credentials.createInsecure())
  const stream = client.makeBidiStreamRequest(discoveryService.delta.path, same, same)
  const send = (type: ResourceType, members: object) =>
    stream.write(
      Buffer.from(bytesOf('envoy.service.discovery.v3.DeltaDiscoveryRequest', { node: { id }, type_url: urlOf(type), ...members })),
    )
  const got = new Map<string, Resources[number]>()
  const asked = new Set<string>()
  const answered = new Set<ResourceType>()
  const read = async () => {
    for await (const bytes of stream) {
      const { type_url, nonce, resources = [] } = jsonOf('envoy.service.discovery.v3.DeltaDiscoveryResponse', bytes) as any
      const type = types.find(each => urlOf(each) === type_url)!
      answered.add(type)
      for (const { name, resource } of resources) {
        delete resource['@type']
        got.set(`${type} ${name}`, [type, resource])
        for (const [other, named] of namedIn(resource)) {
          if (!asked.has(`${other} ${named}`)) send(other, { resource_names_subscribe: [named] })
          asked.add(`${other} ${named}`)
        }
      }
      send(type, { response_nonce: nonce })
      if (answered.has('cluster') && answered.has('listener') && [...asked].every(key => got.has(key))) return [...got.values()]
    }
    throw new Error(`the stream of ${id} has ended`)
  }
  stream.on('error', () => {})
  send('cluster', {})
  send('listener', {})
  try {
    return await within(`${id} gets its resources`, read())
  } finally {
    stream.cancel()
    client.close()
  }
}
