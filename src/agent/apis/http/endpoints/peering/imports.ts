/** /v1/isthmus/imports: lists, adds and withdraws imports. agent/mesh/sharing has the operations. */
import { commandWithdrawals } from '../../../../../mesh/access/unimport.ts'
import { hostService } from '../../../../../mesh/catalog/single-host.ts'
import { nameKey } from '../../../../../mesh/names/service-name.ts'
import { diffed } from '../../../../../mesh/sharing/differences.ts'
import { readImportTargets } from '../../../../../mesh/sharing/import-items.ts'
import { encodeConfigEntry } from '../../../../../wire/views/config-entry-json.ts'
import { ImportRequest, type ImportResult, UnimportRequest } from '../../../../../wire/sharing/import-requests.ts'
import { importsPath } from '../../../../../wire/sharing/imports.ts'
import { importRows } from '../../../../mesh/sharing/import-rows.ts'
import { importServices } from '../../../../mesh/sharing/import.ts'
import { demandPreviewed, previewedWithdrawal } from '../../../../mesh/sharing/previewed.ts'
import { closedPortDiff, unimportServices } from '../../../../mesh/sharing/unimport.ts'
import { reportAccess } from '../../../../operations/access/report.ts'
import { sharingParts, viewerOf } from '../../../../operations/access/sharing-source.ts'
import { askedNode } from '../../asked-agent.ts'
import { blockedWith } from '../../cluster-step.ts'
import { badRequest } from '../../errors.ts'
import { permission, permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'

const texts = { prefix: 'Request decode failed' }

async function put(call: Call) {
  const { services, callers, hosts, allowedOrigins: origins, allPeers, dryRun, previewed } = decodeBody(call.body, ImportRequest, texts)
  if (!dryRun) call.caller.demand('mesh', 'write')
  if (services.length === 0 || !(callers ?? hosts ?? origins ?? allPeers))
    throw badRequest('name a service such as api@west, and its callers, hosts or origins')
  const request = { targets: readImportTargets(services), callers, hosts, origins, isForAllPeers: allPeers, isDryRun: dryRun }
  const { differences, entries, notes } = await importServices(request, sharingParts(call), changes =>
    demandPreviewed(previewed, 'entries', changes),
  )
  return json({
    ...diffed(differences),
    Warnings: notes,
    Entries: dryRun ? entries.map(each => encodeConfigEntry(each)) : undefined,
    Access: await reportAccess(call),
  } satisfies ImportResult)
}

async function remove(call: Call) {
  const { services, peers, dryRun, previewed, ...parts } = decodeBody(call.body, UnimportRequest, texts)
  if (!dryRun) call.caller.demand('mesh', 'write')
  if (services.length > 0 === peers.length > 0) throw badRequest('name either services such as api@west, or peers')
  const targets = [...readImportTargets(services), ...peers.map(peer => ({ peer: nameKey(peer), services: [] }))]
  const review = previewedWithdrawal(previewed, askedNode(call))
  const request = { withdrawals: commandWithdrawals(targets, parts), mustBeListed: true, isDryRun: dryRun, review }
  const { differences, entries, closed, stillAllowed, notes } = await unimportServices(request, sharingParts(call))
  const ports = viewerOf(call).allows('mesh', 'write') ? closedPortDiff(closed, askedNode(call)) : []
  return json({
    ...diffed([...differences, ...ports]),
    Warnings: notes,
    StillAllowed: stillAllowed,
    Entries: dryRun ? entries.map(each => encodeConfigEntry(each)) : undefined,
    Access: await reportAccess(call, closed.length > 0 && !dryRun ? { services: [hostService], hasClosed: true } : undefined),
  } satisfies ImportResult)
}

const writing = { scope: 'partition', needs: permission('mesh', 'read'), isBlocked: blockedWith('/v1/config') } as const

export const importRoutes: Route[] = [
  route('GET', importsPath, {
    scope: 'partition',
    needs: permissions(() => [
      { resource: 'mesh', access: 'read' },
      { resource: 'peering', access: 'read' },
    ]),
    what: 'lists which services here can call which services of peers, and on which terms',
    handler: call => json(importRows(call.unfiltered)),
  }),
  route('PUT', importsPath, {
    ...writing,
    body: ImportRequest,
    what: 'imports services of peers; also needs mesh:write, except for a dry run',
    handler: put,
  }),
  route('DELETE', importsPath, {
    ...writing,
    body: UnimportRequest,
    what: 'withdraws imports and closes their ports; also needs mesh:write, except for a dry run',
    handler: remove,
  }),
]
