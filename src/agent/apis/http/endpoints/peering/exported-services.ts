/** /v1/exported-services: the exported-services entry by service, with `*` expanded. */
import { consumersIn, partitionConsumersIn } from '../../../../../mesh/routing/exported.ts'
import { readTogether } from '../../../../state/catalog/tables/read-set.ts'
import { exportable, exportedNames } from '../../../../mesh/peering/exported-names.ts'
import { blockingRead } from '../../blocking.ts'
import { permissions } from '../../needs.ts'
import { json, metaHeaders } from '../../reply.ts'
import { type Call, type Route, route } from '../../route.ts'

async function list(call: Call) {
  const tables = call.unfiltered
  const listed = (names: readonly string[]) => (names.length > 0 ? names.toSorted() : undefined)
  const reading = await blockingRead(call, () =>
    readTogether(reads => {
      const entry = reads.read(tables.configEntry('exported-services', tables.partitionName))
      const isOrdinary = (name: string) => exportable(name, reads.read(tables.instances(name))).length > 0
      return exportedNames(tables, undefined, each => reads.read(each), isOrdinary).map(Service => ({
        Service,
        Consumers: { Peers: listed(consumersIn(entry, Service)), Partitions: listed(partitionConsumersIn(entry, Service)) },
      }))
    }),
  )
  return json(reading.value, metaHeaders(reading))
}

export const exportRoutes: Route[] = [
  route('GET', '/v1/exported-services', {
    scope: 'partition',
    takes: ['index', 'wait'],
    needs: permissions(() => [{ resource: 'mesh', access: 'read' }]),
    what: 'lists exported services with their peers and partitions',
    handler: list,
  }),
]
