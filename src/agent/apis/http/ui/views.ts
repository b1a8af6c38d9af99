/** The table of the web UI's views. Each needs the permissions of the public endpoint that has the same data. */
import { asWritten } from '../../../../mesh/sharing/group-expansion.ts'
import { MeshError } from '../../../../lib/errors.ts'
import { encode } from '../../../../lib/shape.ts'
import { managementAuthorizer } from '../../../../mesh/acl/authorizer.ts'
import { readPermissions } from '../../../../mesh/acl/entry-permissions.ts'
import type { Permission } from '../../../../mesh/acl/permission.ts'
import { AclPolicy, AclToken } from '../../../../mesh/acl/records.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import { isConfigEntryKind, type ConfigEntry, type ConfigEntryKind } from '../../../../mesh/config/config-entry.ts'
import { defaultPartition, otherPartition } from '../../../../mesh/names/partition-name.ts'
import { listedResources, writtenResources, type Entry, type ViewName, type Views } from '../../../../wire/views/ui-views.ts'
import { aclModeTopic } from '../../../identity/acl/acl-tables.ts'
import { callerOn, readChain } from '../../../state/catalog/entries/chains.ts'
import { appRows } from '../../../mesh/sharing/apps.ts'
import { sharingView } from '../../../mesh/sharing/sharing-view.ts'
import { sharingSource, viewerOf } from '../../../operations/access/sharing-source.ts'
import { encodeConfigEntry } from '../../../../wire/views/config-entry-json.ts'
import { auditKinds, auditRecords, readsAudit } from '../endpoints/operator/audit.ts'
import { readsStatus, readStatus } from '../endpoints/peering/status.ts'
import { everythingRead, whyReport } from '../endpoints/traffic/why.ts'
import { badRequest } from '../errors.ts'
import type { Query } from '../request.ts'
import { healthView, instanceRows, nodeRows, nodeView, serviceRows, warmServiceRows } from './catalog-views.ts'
import { gatewayRows, gatewayView } from './gateway-views.ts'
import { meshView } from './mesh-view.ts'
import { topologyView } from './topology-view.ts'
import { flowsView, rateRows, usageView } from './usage-views.ts'
import type { View, ViewCall } from './view.ts'

const trafficRows = 20

const readsService = (query: Query): Permission[] => [{ resource: 'service', access: 'read', name: query.get('name') }]
const readsPeerings = (): Permission[] => [{ resource: 'peering', access: 'read' }]
const readsAcl = (): Permission[] => [{ resource: 'acl', access: 'read', always: true }]

export const views: { [Name in ViewName]: View<Views[Name]> } = {
  cluster: {
    read({ agent: { config, acl }, unfiltered, caller }, reads) {
      reads.read({ value: undefined, index: 1, topics: [aclModeTopic] })
      const { authorizer } = caller
      const readsAll = caller.overlooks || (authorizer.allowsAll('service', 'read') && authorizer.allowsAll('node', 'read'))
      return {
        datacenter: config.datacenter,
        partition: otherPartition(unfiltered.partitionName, defaultPartition),
        version: config.version,
        aclMode: acl.mode,
        defaultIntention: acl.defaultIntentionPolicy,
        readsAll,
        unreadable: caller.overlooks ? [] : listedResources.filter(each => !authorizer.allowsAll(each, 'read')),
        unwritable: caller.overlooks ? [] : writtenResources.filter(each => !authorizer.allowsAny(each, 'write')),
      }
    },
  },
  health: { read: healthView },
  traffic: {
    isVolatile: true,
    async read({ agent, caller, query }) {
      const text = await agent.traffic.summary(caller.overlooks ? managementAuthorizer : caller.authorizer, {
        names: query.all('name'),
        peer: query.get('peer'),
        limit: trafficRows,
        isCauses: query.has('causes'),
      })
      return { ...(JSON.parse(text) as Views['traffic']), Time: undefined, Proxies: undefined }
    },
  },
  rates: { isVolatile: true, hasRows: true, read: rateRows },
  usage: { isVolatile: true, read: usageView },
  flows: { needs: readsService, isVolatile: true, read: flowsView },
  mesh: { isVolatile: true, read: meshView },
  audit: { needs: readsAudit, isVolatile: true, read: async call => ({ kinds: auditKinds, records: await auditRecords(call) }) },
  services: { hasRows: true, read: serviceRows, warmUp: warmServiceRows },
  instances: { hasRows: true, read: instanceRows },
  topology: { needs: readsService, read: topologyView },
  gateways: { hasRows: true, read: gatewayRows },
  gateway: { needs: readsService, read: gatewayView },
  chain: {
    needs: readsService,
    read: ({ agent: { config, ca }, unfiltered, query }, reads) =>
      reads.read(
        readChain(unfiltered, {
          service: query.get('name'),
          datacenter: config.datacenter,
          trustDomain: ca.trustDomain,
          localCaller: callerOn(config.nodeName, unfiltered),
        }),
      ),
  },
  nodes: { hasRows: true, read: nodeRows },
  node: { read: nodeView },
  apps: {
    needs: readsStatus,
    isVolatile: true,
    hasRows: true,
    read(call, reads) {
      reads.read(call.unfiltered.services())
      reads.read(call.unfiltered.configEntries('exported-services'))
      return appRows(sharingView(sharingSource(call)), viewerOf(call)).map(each => Object.assign(each, { id: `${each.Name}/${each.Node}` }))
    },
  },
  partners: {
    needs: readsStatus,
    isVolatile: true,
    hasRows: true,
    async read(call, reads) {
      // Depend on these tables, so that a form's write shows before the next refresh.
      reads.read(call.unfiltered.configEntries('imported-services'))
      reads.read(call.unfiltered.peerings())
      return (await readStatus(call)).Partners.map(each => Object.assign(each, { id: each.Name }))
    },
  },
  peers: {
    needs: readsPeerings,
    isVolatile: true,
    read: ({ agent }, reads) =>
      reads.read(agent.peerings.list()).map(({ name, state, isGuest, hold, remote, streamStatus }) => ({
        id: name,
        state,
        isGuest,
        hold,
        datacenter: remote.datacenter,
        rttMs: streamStatus.rttMs,
        freshness: streamStatus.freshness,
        imported: streamStatus.importedServices?.length ?? 0,
        exported: streamStatus.exportedServices?.length ?? 0,
      })),
  },
  peer: {
    needs: readsPeerings,
    isVolatile: true,
    read({ agent, query }, reads) {
      const peering = reads.read(agent.peerings.read(query.get('name').toLowerCase(), true))
      if (!peering) return null
      // Pick the fields explicitly, because the stored peering has more than the API shows.
      const { id, name, state, meta, peerId, peerServerAddresses, streamStatus, warnings, remote, ways, createIndex, modifyIndex } = peering
      const shown = { id, name, state, meta, peerId, peerServerAddresses, streamStatus, warnings, remote, ways, createIndex, modifyIndex }
      return { ...shown, isGuest: peering.isGuest, hold: peering.hold }
    },
  },
  entries: {
    read: ({ agent, query }, reads) => reads.read(agent.tables.configEntries(query.has('kind') ? kindOf(query) : undefined)).map(entryJson),
  },
  entry: {
    isEdited: true,
    needs: query => readPermissions(kindOf(query), query.get('name')),
    read({ agent, query }, reads) {
      const entry = asWritten(reads.read(agent.tables.configEntry(kindOf(query), query.get('name'))))
      return entry ? entryJson(entry) : null
    },
  },
  why: {
    needs: everythingRead,
    isVolatile: true,
    readsToken: true,
    read: async call => ({ ...(await whyReport(call)), probe: undefined }),
  },
  keys: {
    needs: (query, { acl }) => (acl.settings.enableKeyListPolicy ? [{ resource: 'key', access: 'list', name: query.get('name') }] : []),
    read({ agent, query }, reads) {
      const prefix = query.get('name')
      const upToSlash = (key: string) => key.slice(0, key.indexOf('/', prefix.length) + 1 || undefined)
      // Keys are sorted, so equal names are adjacent.
      return reads
        .read(agent.tables.kvList(prefix))
        .map(each => upToSlash(each.key))
        .filter((name, i, all) => name !== all[i - 1])
    },
  },
  key: {
    isEdited: true,
    needs: query => [{ resource: 'key', access: 'read', name: query.get('name') }],
    read({ agent, query }, reads) {
      const record = reads.read(agent.tables.kv(query.get('name')))
      return record
        ? { base64: record.value ?? '', flags: record.flags, session: record.session ?? '', modifyIndex: record.modifyIndex }
        : null
    },
  },
  tokens: {
    needs: readsAcl,
    read(call, reads) {
      const acl = enabledAcl(call)
      // Depend on the policies too, because tokens are shown with the current names of their policies.
      reads.read(acl.policies.policies())
      return reads.read(acl.tokens.list()).map(each => encode(AclToken, { ...each, secretId: '' }))
    },
  },
  policies: {
    needs: readsAcl,
    read: (call, reads) => reads.read(enabledAcl(call).policies.policies()).map(each => encode(AclPolicy, each)),
  },
}

function enabledAcl(call: ViewCall) {
  if (call.agent.acl.mode === 'off') throw new MeshError('unauthorized', 'ACL support disabled')
  return call.agent.acl
}

function kindOf(query: Query): ConfigEntryKind {
  const kind = query.get('kind')
  if (!isConfigEntryKind(kind)) throw badRequest(`invalid config entry kind: ${kind}`)
  return kind
}

/** Encodes an entry and always includes `Name`, which the API omits for the `mesh` entry. */
function entryJson(entry: ConfigEntry): Entry {
  return { Kind: entry.kind, Name: configEntryName(entry), ...(encodeConfigEntry(entry) as object) }
}
