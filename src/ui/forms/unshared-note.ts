/** Warns in the preview of an import or a port if the peer would refuse its calls. That is no error, because the share may follow. */
import { api } from '../live/api.ts'
import { isSame } from '../text.ts'

export async function unsharedNotes(service: string, peer: string, caller: string): Promise<string[]> {
  // The token may lack `peering:read`.
  const all = await api('GET', '/v1/isthmus/imports').catch(() => undefined)
  if (!all || service.endsWith('*')) return []
  const shared = all.filter(({ Peer, Share }) => Peer === peer && (Share === 'active' || Share === 'unknown'))
  const rows = shared.filter(each => isSame(each.Service, service))
  if (rows.some(({ Caller, Share }) => caller === '*' || Share === 'unknown' || Caller === '*' || Caller === caller)) return []
  if (rows.length > 0)
    return [`${peer} shares ${service} only with ${rows.map(each => each.Caller).join(', ')}, so it would refuse ${caller}.`]
  const names = [...new Set(shared.map(each => each.Service))].slice(0, 10).join(', ')
  return [`${peer} does not share "${service}" with this cluster, so calls would fail.${names && ` It shares ${names}.`}`]
}
