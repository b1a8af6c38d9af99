/**
 * Reports mismatches between a service's instances and its shared members, the instances that peers may call by their own names. No
 * controller keeps the two in sync.
 */
import { advised, commandLine, isthmus } from '../../../lib/text/advice.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { memberNamesOf, membersOf } from '../../../mesh/sharing/share-members.ts'
import { consumersIn, isExportedToPeer } from '../../../mesh/routing/exported.ts'
import { memberMeta } from '../../../mesh/names/service-name.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { nodesOf, type Found } from './problems.ts'
import { shareAgain } from './share-command.ts'

export function* memberProblems(tables: Tables, by: Authorizer): Generator<Found> {
  if (!by.allows('mesh', 'read')) return
  const resolver = (name: string) => tables.configEntry('service-resolver', name).value
  for (const { name: service } of tables.configEntries('service-resolver').value) {
    const members = membersOf({ resolver }, service)
    if (members.length > 0 && by.allows('service', 'read', service))
      for (const each of ofService(tables, by, service, members)) yield { kind: 'member-mismatch', service, ...each }
  }
}

function* ofService(tables: Tables, by: Authorizer, service: string, members: string[]): Generator<Pick<Found, 'text' | 'advice'>> {
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  const sharedWith = (peer: string) => members.filter(each => isExportedToPeer(exports, each, peer))
  const peers = consumersIn(exports, service).filter(peer => sharedWith(peer).length > 0)
  if (peers.length === 0) return
  const instances = tables.connectInstances(service).value.map(each => ({ node: each.node.node, names: memberNamesOf(each.service.meta) }))
  const visible = instances.filter(({ node }) => by.allows('node', 'read', node))
  const unnamed = visible.filter(({ names }) => names.length === 0)
  if (unnamed.length > 0)
    yield {
      text: `The instance of ${service} on ${nodesOf(unnamed)} is not a shared member: it has no member name.`,
      advice: `Start its sidecar with --member NAME, or register it with Meta.${memberMeta}.`,
    }
  const lacking = (peer: string) =>
    instances.flatMap(({ names }) => (names.some(each => sharedWith(peer).includes(each)) ? [] : (names[0] ?? [])))
  const incomplete = peers.filter(peer => lacking(peer).length > 0)
  if (incomplete.length > 0) {
    const names = [...new Set(incomplete.flatMap(lacking))].sort()
    const [again, flag] = [shareAgain(service, tables, by, incomplete), ['--members', names.join()]]
    yield {
      text: `The instance ${names.join(', ')} of ${service} is not a shared member, so ${incomplete.join(', ')} cannot call it by that name.`,
      advice: again
        ? advised`Share it: ${isthmus`share ${again} ${flag}`}`
        : `Share it with ${commandLine(flag)}, and repeat the terms of the caller that you name.`,
    }
  }
  for (const member of new Set(peers.flatMap(sharedWith))) {
    const claiming = instances.filter(({ names }) => names.includes(member)).length
    if (claiming > 1)
      yield {
        text: `${claiming} instances of ${service} are the member ${member}, so its calls reach any of them.`,
        advice: 'Give each instance a member name of its own.',
      }
    if (tables.instances(member).value.length > 0)
      yield {
        text: `A service has the name of the member ${member} of ${service}, so its calls go to that member.`,
        advice: 'Register the service under another name.',
      }
  }
}
