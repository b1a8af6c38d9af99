/**
 * POST /v1/isthmus/whatif: previews a change of config entries without storing it. Unlike `isthmus whatif`, this endpoint runs in the
 * server, so it tests only calls that the changed entries can affect, and fewer of them.
 */
import { readsStatus } from '../peering/status.ts'
import type { Call as RevokedCall } from '../../../../../mesh/revocation/revocation.ts'
import { plainText } from '../../../../../lib/text/advice.ts'
import { writePermissions } from '../../../../../mesh/acl/entry-permissions.ts'
import { configEntryName } from '../../../../../mesh/validation/config-entry-check.ts'
import { isConfigEntryKind, type ConfigEntry } from '../../../../../mesh/config/config-entry.ts'
import { restrictionWarnings } from '../../../../../mesh/validation/restrictions.ts'
import { EntrySet, readEntry, type EntryName } from '../../../../../mesh/validation/entry-set.ts'
import { routingText, type CallEnds, type Outcome } from '../../../../../mesh/explain/outcome.ts'
import { affectedNames, breaks, gapsOf, requestText, whatIf } from '../../../../../mesh/explain/what-if.ts'
import { nameKey, shown } from '../../../../../mesh/names/service-name.ts'
import type { OutcomeJson, WhatIfAnswer } from '../../../../../wire/views/ui-views.ts'
import { badRequest } from '../../errors.ts'
import { handlerDemands, permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { readRegistrations } from '../../ui/registrations.ts'
import { afterDeletion, hostSettingsNote, withHostSettings } from '../../../../state/catalog/entries/host-settings.ts'
import { observedServices } from '../../../../state/catalog/observed-services.ts'
import { protocolNotes } from './protocol-notes.ts'
import { previewedTargetNotes, warningsForWrite, warningSource } from './write-warnings.ts'
import { nameNotes } from './whatif-names.ts'
import { RemoteCalls } from './whatif-remote.ts'
import { runInSlices } from '../../../../../lib/time/slices.ts'
import { previewWrite } from '../../../../../mesh/access/preview-write.ts'
import { mayReadHistory, readableRevocations, viewerOf } from '../../../../operations/access/sharing-source.ts'
import { WhatIfRequest } from '../../../../../wire/api/config.ts'
import { membershipOf } from '../../../../state/catalog/entries/changed-tables.ts'

const limits = { entries: 16, cases: 5000, listed: 100 } as const

async function preview(call: Call) {
  const { body, caller, agent, unfiltered } = call
  const change = decodeBody(body, WhatIfRequest, { prefix: 'Request decoding failed' })
  const count = change.write.length + change.delete.length
  const lifts = change.lifts.map(({ service, peer, caller }): RevokedCall => ({ kind: 'import', service: nameKey(service), peer, caller }))
  if (count + lifts.length === 0 || count > limits.entries)
    throw badRequest(`Name 1 to ${limits.entries} config entries under Write and Delete`)
  const [write, remove] = [change.write.map(each => entryOf(each, unfiltered.partitionName)), change.delete.map(nameOf)]
  caller.demandAll([...write, ...remove].flatMap(each => writePermissions(each, unfiltered.partitionName)))
  const { hasPeering } = membershipOf(unfiltered)
  const before = new EntrySet(agent.tables.configEntries().value, unfiltered.partitionName, readableRevocations(call), hasPeering)
  const rests = remove.flatMap(each => afterDeletion(each.kind, unfiltered) ?? [])
  const { after, notes } = previewWrite(before.withRevocations(before.revocations.lifting(lifts)), {
    write: [...write.map(each => withHostSettings(each, unfiltered)), ...rests],
    remove,
    datacenter: agent.config.datacenter,
  })
  const registrations = readRegistrations(unfiltered).value
  const readable = (names: string[]) => caller.only(names, name => caller.may('service', 'read', name))
  const services = readable([...registrations.services.values()].filter(each => each.isInMesh).map(each => each.name))
  const others = [...registrations.services].filter(([key, { isInMesh }]) => !isInMesh && !registrations.gateways.has(key))
  const isLinking = after.all('terminating-gateway').length + before.all('terminating-gateway').length > 0
  const registered = { inMesh: services, outside: isLinking ? readable(others.map(([, { name }]) => name)) : [] }
  const changed = [...write.map(each => ({ kind: each.kind, name: configEntryName(each) })), ...remove]
  const remote = new RemoteCalls({ agent, caller, unfiltered }, before, after)
  const isRead = ({ destination: { service, peer, partition } }: CallEnds) => Boolean(peer || partition) || readable([service]).length > 0
  const scope = {
    names: affectedNames(before, after, changed),
    calls: remote.affected(services, changed).filter(isRead),
    callersOf: (service: string) => readable(registrations.callersOf({ service, peer: '' })),
    maxCases: limits.cases,
  }
  const steps = whatIf(
    before,
    after,
    services,
    {
      datacenter: agent.config.datacenter,
      defaultAction: agent.acl.defaultIntentionPolicy,
      observed: observedServices(unfiltered),
      registered,
      obstacle: remote.obstacle,
    },
    scope,
  )
  const found = await runInSlices(steps)
  const hidden = caller.isToldOfHidden ? ['incomplete: services and config entries that this token may not read were left out'] : []
  const source = warningSource({ agent, unfiltered, caller })
  // Pass no stored entry, because `restrictionWarnings` already compares the old and new restrictions and shows their values.
  const warnings = write.flatMap(entry => warningsForWrite({ entry, isInBatch: count > 1, groups: after.groups() }, source)).map(plainText)
  const empty = await previewedTargetNotes([before, after], changed, source)
  return json({
    Changed: found.changed.slice(0, limits.listed).map(each => ({
      Source: shown(each.call.source),
      Destination: shown(each.call.destination),
      Request: requestText(each),
      Before: outcomeJson(each.before),
      After: outcomeJson(each.after),
    })),
    ChangedCount: found.changed.length,
    Breaks: found.changed.some(breaks),
    Tried: found.tried,
    IsIncomplete: gapsOf(found).length + hidden.length > 0 || undefined,
    Notes: [
      ...notes,
      ...nameNotes({ agent, caller, unfiltered }, write, before, after),
      ...restrictionWarnings(before, after),
      ...gapsOf(found),
      ...hidden,
      ...warnings,
      ...empty.filter(each => !warnings.includes(each)),
      ...rests.map(() => hostSettingsNote),
      ...remove.flatMap(each => protocolNotes(unfiltered, each)),
      ...remote.failoverNotes(scope.calls),
    ],
  } satisfies WhatIfAnswer)
}

function outcomeJson(outcome: Outcome): OutcomeJson {
  const { verdict, text, targets } = outcome
  return {
    Verdict: verdict,
    Text: text,
    Routing: routingText(outcome) || undefined,
    ...(verdict === 'unknown' && { Targets: targets.map(each => each.target) }),
  }
}

function entryOf(input: unknown, partition: string): ConfigEntry {
  const read = readEntry(input, partition)
  if (!read.ok) throw badRequest(read.problem.trim())
  return read.entry
}

function nameOf({ kind, name }: { kind: string; name: string }): EntryName {
  if (!isConfigEntryKind(kind)) throw badRequest(`invalid config entry kind: ${kind}`)
  return { kind, name }
}

export const whatifRoutes: Route[] = [
  route('GET', '/v1/internal/isthmus/revocations', {
    scope: 'partition',
    needs: permissions(readsStatus),
    what: 'returns the histories that have revocations, for `isthmus whatif`',
    handler: call =>
      json(
        [...call.unfiltered.histories.values()].filter(({ id, revocations }) => revocations?.length && mayReadHistory(viewerOf(call), id)),
      ),
  }),
  route('POST', '/v1/isthmus/whatif', {
    scope: 'partition',
    needs: handlerDemands('what writing or deleting the entries needs'),
    body: WhatIfRequest,
    what: 'lists the calls that would get a different result if config entries were written or deleted',
    isBlocked: prefixes => prefixes.some(prefix => '/v1/config'.startsWith(prefix)),
    handler: preview,
  }),
]
