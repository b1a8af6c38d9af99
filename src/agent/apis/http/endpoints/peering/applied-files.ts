/** The route of `isthmus apply`, and those that its steps need besides the operations of commands (agent/operations/apply/README.md). */
import * as z from 'zod'
import { writePermissions } from '../../../../../mesh/acl/entry-permissions.ts'
import { hostService } from '../../../../../mesh/catalog/single-host.ts'
import { AppliedEntry, appliedPath, partsOfShareKey } from '../../../../../mesh/apply/applied-files.ts'
import { diffed } from '../../../../../mesh/sharing/differences.ts'
import { type ImportTarget, readImportTargets } from '../../../../../mesh/sharing/import-items.ts'
import type { OpenItems } from '../../../../../mesh/apply/open-items.ts'
import {
  ApplyRequest,
  DenialRemoval,
  HistoryReport,
  ImportEdit,
  ShareBatch,
  applyPath,
  denialPath,
  historyPath,
  importEditPath,
  openItemsPath,
  shareBatchPath,
} from '../../../../../wire/sharing/apply.ts'
import { claimHeaders } from '../../../../../wire/views/audit.ts'
import { ShareRequest, type ShareResult } from '../../../../../wire/sharing/shares.ts'
import { ownApi } from '../../../../operations/apply/own-api.ts'
import { plainText } from '../../../../../lib/text/advice.ts'
import { decode } from '../../../../../lib/shape.ts'
import { currentActor, refineActor } from '../../../../lib/actor.ts'
import { importServices } from '../../../../mesh/sharing/import.ts'
import { openItems } from '../../../../mesh/sharing/open-items.ts'
import { callerOf } from '../../../../mesh/sharing/share-request.ts'
import { removeDenial } from '../../../../mesh/sharing/share.ts'
import { unimportServices } from '../../../../mesh/sharing/unimport.ts'
import { reportAccess } from '../../../../operations/access/report.ts'
import { share } from '../../../../operations/access/shares.ts'
import { mayReadHistory, sharingParts, viewerOf } from '../../../../operations/access/sharing-source.ts'
import { claimedFileText } from '../../attributed.ts'
import { blockedWith } from '../../cluster-step.ts'
import { badRequest } from '../../errors.ts'
import { permission, permissions } from '../../needs.ts'
import { headersOf } from '../../registrant.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route, type CommonCall, type LocalCall } from '../../route.ts'
import { readsStatus } from './status.ts'

const foreignBody = 'The body is not one of "isthmus apply". Use that command, of the same release as the agent.'

function bodyOf<Body>({ body }: CommonCall, schema: z.ZodType<Body>): Body {
  const { data } = schema.safeParse(decodeBody(body, z.unknown(), { prefix: 'Request decode failed' }))
  if (data === undefined) throw badRequest(foreignBody)
  return data
}

async function apply(call: LocalCall) {
  const { listing, isDryRun } = bodyOf(call, ApplyRequest)
  const { agent, token, origin, signal } = call
  // A request that has passed a reverse proxy must not become a local one.
  const forwarding = Object.entries(headersOf(call)).filter(([, value]) => value !== undefined)
  const headers = { ...Object.fromEntries(forwarding), ...claimHeaders({ claimedUser: currentActor()?.claimedUser }) }
  const api = ownApi(agent.serveApi!, { token, origin, headers })
  const { applyFiles } = await import('../../../../operations/apply/apply-files.ts')
  const { Diff, Warnings, Failures, Waiting } = await applyFiles(api, listing, { node: agent.config.nodeName, isDryRun, signal })
  return json({ Diff, Warnings, Failures, Waiting })
}

/** A share that the token may not read looks closed, so the plan opens nothing for it. */
async function visibleItems(call: Call): Promise<OpenItems> {
  const { unfiltered: tables, agent } = call
  await tables.catchUp()
  const [open, by] = [await openItems(tables, agent.config.datacenter), viewerOf(call)]
  return {
    ...open,
    nowMs: Date.now(),
    apps: open.apps.filter(({ name, node }) => by.allows('service', 'read', name) && by.allows('node', 'read', node)),
    shares: Object.fromEntries(Object.entries(open.shares).filter(([key]) => by.allows('intention', 'read', partsOfShareKey(key).app))),
    ports: by.allows('service', 'read', hostService) ? open.ports : {},
    histories: Object.fromEntries(Object.entries(open.histories!).filter(([id]) => mayReadHistory(by, id))),
  }
}

/** The events of a share that the token may not read are ignored, because the plan has taken that share for closed. */
async function remember(call: Call) {
  const by = viewerOf(call)
  await call.agent.appliedFiles.remember(bodyOf(call, HistoryReport).events.filter(({ id }) => mayReadHistory(by, id)))
  return json(true)
}

async function openShares(call: Call) {
  const { record, request, files } = bodyOf(call, ShareBatch)
  const decoded = decode(ShareRequest, request)
  if (!decoded.ok) throw badRequest(foreignBody)
  refineActor({
    claimedShares: files.map(({ service, caller, file }) => ({ service, caller: callerOf(caller), file: claimedFileText(file) })),
  })
  return json(
    await call.agent.appliedFiles.writeWith(record, async alongside => (await share(call, { ...decoded.value, alongside })).result),
  )
}

async function editImport(call: Call) {
  const { target: name, isForAllPeers, remove, add, origins, dryRun } = bodyOf(call, ImportEdit)
  const [target] = readImportTargets([name]) as [ImportTarget]
  const list = isForAllPeers ? 'allPeers' : 'services'
  const withdrawal = { ...target, ...remove, list, removesOrigins: origins?.length === 0 } as const
  const keepsOtherCallers = target.peer !== '*' && add?.callers.join() === hostService
  const addition = { targets: [target], ...add, origins, replacesOrigins: true, isForAllPeers, keepsOtherCallers, isDryRun: dryRun }
  const { differences } = await (remove
    ? unimportServices({ withdrawals: [withdrawal], isDryRun: dryRun }, sharingParts(call))
    : importServices(addition, sharingParts(call)))
  // A repeated withdrawal changes nothing, but must still find out whether it is enforced.
  const Access = dryRun ? undefined : await reportAccess(call, remove && { services: remove.callers })
  const Warnings = currentActor()?.keptClosed?.map(plainText) ?? []
  return json({ ...diffed(differences), Warnings, Access } satisfies ShareResult)
}

async function deleteDenial(call: Call) {
  const { service, caller, dryRun } = bodyOf(call, DenialRemoval)
  call.caller.demandAll(writePermissions({ kind: 'service-intentions', name: service }))
  await removeDenial({ service, caller: callerOf(caller), isDryRun: dryRun }, sharingParts(call))
  return json({ Diff: [], Changes: [], Warnings: [] } satisfies ShareResult)
}

const writing = { needs: permission('mesh', 'write'), body: 'bytes', isBlocked: blockedWith('/v1/config') } as const

export const appliedFileRoutes: Route[] = [
  route('PUT', applyPath, {
    ...writing,
    what: 'applies the files that `isthmus apply` has read; each item also needs the permissions of its command',
    bodyLimit: 16 * 1024 * 1024,
    agentLocal: true,
    isLongPoll: true,
    handler: apply,
  }),
  route('GET', appliedPath, {
    scope: 'partition',
    needs: permission('mesh', 'read'),
    what: 'returns what the files of `isthmus apply` have listed',
    handler: async ({ agent }) => json(await agent.appliedFiles.list()),
  }),
  route('PUT', appliedPath, {
    scope: 'partition',
    ...writing,
    what: 'records what the files of a host list',
    handler: async call => json(await call.agent.appliedFiles.write(bodyOf(call, AppliedEntry))),
  }),
  route('GET', openItemsPath, {
    scope: 'partition',
    needs: permissions(readsStatus),
    what: 'returns the shares, imports and ports that are open, for the plan of `isthmus apply`',
    handler: async call => json(await visibleItems(call)),
  }),
  route('GET', historyPath, {
    scope: 'partition',
    needs: permission('mesh', 'read'),
    what: 'returns a number that rises with each revocation, withdrawal and restore',
    handler: async ({ agent }) => json(await agent.appliedFiles.version()),
  }),
  route('PUT', historyPath, {
    scope: 'partition',
    ...writing,
    what: 'records the revocations and expiries that `isthmus apply` has found',
    bodyLimit: 4 * 1024 * 1024,
    handler: remember,
  }),
  route('PUT', shareBatchPath, {
    scope: 'partition',
    ...writing,
    what: 'opens and records new shares of `isthmus apply` in one transaction; also needs intentions:write',
    handler: openShares,
  }),
  route('PUT', importEditPath, { scope: 'partition', ...writing, what: 'changes one import for `isthmus apply`', handler: editImport }),
  route('DELETE', denialPath, {
    scope: 'partition',
    ...writing,
    what: 'lets a caller that `isthmus apply` withdrew fall under its wildcard; also needs intentions:write',
    handler: deleteDenial,
  }),
]
