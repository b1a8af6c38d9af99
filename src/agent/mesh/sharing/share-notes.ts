/** The warnings for a share. The share command and the Kubernetes Share resource both use them. */
import { splitExceptions } from '../../../mesh/sharing/excepted-paths.ts'
import { amqpNotes } from './local-partners.ts'
import { Tables } from '../../state/catalog/tables/tables.ts'
import type { Shared } from './share-request.ts'
import type { SharingView } from './sharing-view.ts'
import { type AdviceText, advised, isthmus, plainText } from '../../../lib/text/advice.ts'
import { callerText, ruleText } from '../../../mesh/access/access-text.ts'
import { routeNotes } from '../../../mesh/access/route-notes.ts'
import { inheritedSource } from '../../../mesh/access/share.ts'
import { quotaText } from '../../../mesh/config/quotas.ts'
import { memberMeta } from '../../../mesh/names/service-name.ts'
import { memberNamesOf } from '../../../mesh/sharing/share-members.ts'
import { type PeerCaller, type ShareEntries, type ShareTerms, accessText, grantsAccess, isCaller } from '../../../mesh/sharing/shares.ts'
import { groupOf } from '../../../mesh/sharing/group-expansion.ts'
import { termsLine } from '../../../mesh/sharing/terms-line.ts'

const maxOverrides = 20

/** `view` must include the share. `visible` is filtered to what the recipient of the warnings may read. */
export function shareNotes(
  { services, callers, members, protocol }: Shared,
  view: SharingView,
  visible: Pick<Tables, 'connectInstances'>,
): AdviceText[] {
  const { tables } = view
  const notes: AdviceText[] = []
  for (const service of services) {
    const overrides = callers.flatMap(each => [...overrideNotes(service, each, view)])
    notes.push(
      ...overrides.slice(0, maxOverrides),
      ...(overrides.length > maxOverrides ? [`and ${overrides.length - maxOverrides} more such overrides`] : []),
    )
    for (const caller of callers)
      notes.push(
        ...wildcardNotes(service, caller, view),
        ...exceptionNotes(service, caller, view),
        ...routeNotes(view.access.of(caller, service), view),
      )
    // The catalog does not have the address of an app yet, so `share --app` adds these notes itself.
    if (!protocol) notes.push(...amqpNotes(tables.connectInstances(service).value))
  }
  const present = new Set(visible.connectInstances(services[0]!).value.flatMap(each => memberNamesOf(each.service.meta)))
  const absent = members.filter(each => !present.has(each))
  if (absent.length > 0)
    notes.push(
      `no instance of ${services[0]} is the member ${absent.join(', ')} yet: that needs a pod of that name, or a sidecar started with --member NAME or with Meta.${memberMeta}`,
    )
  for (const { name, peer } of callers) {
    const { guest, state } = tables.peering(peer).value ?? {}
    if (state === 'TERMINATED') notes.push(`${peer} has ended the peering, so it cannot call until it accepts a new invitation`)
    if (guest && name !== '*' && !guest.callers.some(each => each.name === name))
      notes.push(advised`the guest ${peer} has no caller ${name}; add it with: ${isthmus`guest update ${peer} --caller ${name}=@FILE`}`)
  }
  if (tables.gateways().value.length === 0)
    notes.push(advised`peers call through a mesh gateway, and none is registered; start one: ${isthmus`gateway --address HOST:PORT`}`)
  return [...new Map(notes.map(each => [plainText(each), each])).values()]
}

/** Names the wildcard shares and sameness groups from which first shares inherit terms. `entries` must be those from before the change. */
export function inheritanceNotes({ services, callers }: Shared, terms: ShareTerms, entries: ShareEntries): string[] {
  return services.flatMap(service =>
    callers.flatMap(caller => {
      const present = entries.intentions(service)?.sources.find(each => isCaller(each, caller))
      const group = present && grantsAccess(present) && groupOf(present)
      if (group)
        return `${callerText(caller)} gets a share of its own at ${service}, which will not follow the sameness group ${group}, and stays if ${caller.peer} leaves that group`
      const source = inheritedSource(entries, service, caller, terms)
      if (source === undefined) return []
      const [wildcard, kept] = [
        `${callerText(source)} => ${source.destination}`,
        termsLine(source.action === 'deny' ? 'all' : accessText(source), quotaText(source.limits), source.expiresAt),
      ]
      return `${callerText(caller)} at ${service} inherits its other terms from ${wildcard} (${kept}), and will not follow later changes of that share`
    }),
  )
}

/** Warns if the share of a named caller leaves out the paths, the quota or the expiry of the service's wildcard share. */
function* wildcardNotes(service: string, caller: PeerCaller, { access }: SharingView): Generator<string> {
  const [own, wildcard] = [caller.name, '*'].map(name => access.direct.of({ ...caller, name }, service).source)
  if (splitExceptions(wildcard?.permissions).others && !splitExceptions(own?.permissions).others)
    yield `${callerText(caller)} may send all requests to ${service}: the paths and methods of *@${caller.peer} do not apply to its own share`
  if ((wildcard?.expiresAt && !own?.expiresAt) || (quotaText(wildcard?.limits) && !quotaText(own?.limits)))
    yield `the limits and expiry of *@${caller.peer} at ${service} do not apply to callers with a share of their own`
}

/** Warns of the callers whose own shares lack a path that the service's wildcard share excepts. */
function* exceptionNotes(service: string, { name, peer }: PeerCaller, { access: { direct } }: SharingView): Generator<AdviceText> {
  const exceptOf = (caller: string) => splitExceptions(direct.of({ name: caller, peer }, service).source?.permissions).except
  const ofWildcard = exceptOf('*')
  for (const caller of ofWildcard.length === 0 ? [] : name === '*' ? direct.callersOf([service], { peer }) : [{ name, peer }]) {
    const lacking = ofWildcard.filter(each => !exceptOf(caller.name).includes(each))
    if (lacking.length === 0 || direct.of(caller, service).requests === 'none') continue
    const command = isthmus`share ${service} --with ${callerText(caller)} ${lacking.flatMap(each => ['--except', each])}`
    yield advised`the exceptions of *@${peer} do not apply to the own share of ${callerText(caller)}; to add them: ${command}`
  }
}

/** Warns where a share with all of a peer's callers takes precedence over an intention for all services, whichever of them is new. */
function* overrideNotes(service: string, { name, peer }: PeerCaller, { tables, access, mayRead }: SharingView): Generator<string> {
  if (service !== '*' && name !== '*') return
  const services =
    service === '*'
      ? tables
          .configEntries('service-intentions')
          .value.map(each => each.name)
          .filter(each => each !== '*')
      : [service]
  for (const caller of service === '*' ? [{ name, peer }] : access.direct.callersOf([], { peer })) {
    const general = access.direct.of(caller, '*')
    for (const each of general.source && mayRead('*') ? services.filter(mayRead) : []) {
      const applied = access.direct.of(caller, each)
      const { source } = applied
      if (source?.name !== '*' || source.destination === '*') continue
      const [now, former] = [applied, general].map(rule =>
        termsLine(ruleText(rule), quotaText(rule.source!.limits), rule.source!.expiresAt),
      )
      const who = callerText(caller)
      const later = source.expiresAt && general.requests !== 'none' ? `, and denies ${who} there once it has expired` : ''
      const advice =
        caller.name === '*' ? '' : `; to avoid that, ${general.requests === 'none' ? 'unshare' : 'share'} ${each} with ${who} by name`
      if (now !== former) yield `*@${peer} => ${each} (${now}) overrides ${who} => * (${former})${later}${advice}`
    }
  }
}
