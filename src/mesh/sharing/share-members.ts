/**
 * A member is one instance of a clustered service, such as a Kafka broker, that can be called under a name of its own. A member has no
 * record. Instead, the service's resolver has a subset for it, and a resolver with the member's name redirects to that subset. Calls to a
 * member are authorized by the intentions of the service.
 */
import { MeshError } from '../../lib/errors.ts'
import { podMeta } from '../catalog/kubernetes.ts'
import { neverExported } from '../routing/exported.ts'
import { isSameName, memberMeta } from '../names/service-name.ts'
import { ServiceDefaults } from '../config/config-entry.ts'
import { ServiceResolver } from '../config/routing-entry.ts'

export interface MemberEntries {
  resolver: (name: string) => ServiceResolver | undefined
  defaults: (name: string) => ServiceDefaults | undefined
  protocol: (name: string) => string
  /** True if the name has instances, a router, a splitter or a terminating gateway. */
  isService: (name: string) => boolean
}

const memberFilter = (member: string) => `Service.Meta["${podMeta.name}"] == "${member}" or Service.Meta.${memberMeta} == "${member}"`

export function isMemberSubset(name: string, { filter }: { filter?: string | undefined }): boolean {
  return filter === memberFilter(name)
}

export function membersOf({ resolver }: Pick<MemberEntries, 'resolver'>, service: string): string[] {
  return Object.entries(resolver(service)?.subsets ?? {}).flatMap(([name, { filter }]) =>
    filter === memberFilter(name) && isRedirect(resolver(name), service, name) ? name : [],
  )
}

/** Returns the service of which `name` is a member, if any. */
export function serviceOfMember(entries: Pick<MemberEntries, 'resolver'>, name: string): string | undefined {
  const service = entries.resolver(name)?.redirect?.service
  return service && membersOf(entries, service).includes(name) ? service : undefined
}

/** The member names that the metadata of an instance claim. */
export function memberNamesOf(meta: Readonly<Record<string, string>> | null | undefined): string[] {
  return [memberMeta, podMeta.name].flatMap(key => meta?.[key] || [])
}

function isRedirect(entry: ServiceResolver | undefined, service: string, member: string): boolean {
  const { service: target = '', serviceSubset, datacenter } = entry?.redirect ?? {}
  return isSameName(target, service) && serviceSubset === member && !datacenter
}

/** Returns the entries that add these members to the existing ones. Throws rather than replace anything handwritten. */
export function withMembers(entries: MemberEntries, service: string, members: readonly string[]): (ServiceResolver | ServiceDefaults)[] {
  if (members.length === 0) return []
  const main = entries.resolver(service) ?? ServiceResolver.parse({ kind: 'service-resolver', name: service })
  for (const member of members) {
    const problem = memberProblem(entries, main, member)
    if (problem) throw new MeshError('bad-request', `${JSON.stringify(member)} cannot be a member of ${service}: ${problem}`)
  }
  const added = members.map(member => [member, main.subsets?.[member] ?? { filter: memberFilter(member) }] as const)
  const protocol = entries.protocol(service)
  return [
    { ...main, subsets: { ...main.subsets, ...Object.fromEntries(added) } },
    ...members.flatMap(name => [
      entries.resolver(name) ?? ServiceResolver.parse({ kind: 'service-resolver', name, redirect: { service, serviceSubset: name } }),
      // All names in a discovery chain must have the same protocol.
      ...(entries.protocol(name) === protocol ? [] : [{ ...defaultsOf(entries, name), protocol }]),
    ]),
  ]
}

/** Returns the stored service-defaults for `name`. If there are none, returns a new entry that has the service's current protocol. */
export function defaultsOf(entries: MemberEntries, name: string): ServiceDefaults {
  return entries.defaults(name) ?? ServiceDefaults.parse({ kind: 'service-defaults', name, protocol: entries.protocol(name) })
}

function memberProblem(entries: MemberEntries, main: ServiceResolver, member: string): string | undefined {
  if (!/^[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?$/.test(member)) return 'write a DNS label in lower case, such as kafka-0'
  if (main.redirect) return `service-resolver/${main.name} redirects its calls; share the members of the target`
  if (isSameName(member, main.name) || member === neverExported || entries.isService(member) || entries.defaults(member)?.destination)
    return 'a service has that name; give the member another one'
  const own = entries.resolver(member)
  if (own && !isRedirect(own, main.name, member))
    return `service-resolver/${member} exists and leads elsewhere; delete it, or give the member another name`
  if (main.subsets && Object.hasOwn(main.subsets, member) && main.subsets[member]!.filter !== memberFilter(member))
    return `service-resolver/${main.name} has a handwritten subset of that name; remove the subset, or give the member another name`
  return undefined
}
