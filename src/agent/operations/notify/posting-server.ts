/** Chooses the one server that calls each webhook. Only the servers that have its URL can, and the leader may not be among them. */
import type { Hook } from '../../../wire/cluster/notified-problems.ts'
import type { Servers } from '../../nodes/servers/servers.ts'

export function isResponsibleFor(hook: Hook, servers: Pick<Servers, 'own' | 'leader' | 'list'>): boolean {
  const { own, leader } = servers
  const able = servers.list().value.filter(each => each.hooks.includes(hook))
  return (able.find(each => each.id === leader?.id) ?? able[0])?.id === own.id
}
