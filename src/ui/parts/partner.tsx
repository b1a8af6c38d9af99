/** The state, the problems and the last call of a partner, from the data of `isthmus status`. */
import type { Source } from '../entries.ts'
import { partnerStateOf, partnerStateTexts, type PartnerStatus } from '../../wire/views/status.ts'
import { useView } from '../live/views.ts'
import { isSame, label } from '../text.ts'
import { Card } from './page.tsx'
import { Status } from './status.tsx'
import { Problems } from './traffic.tsx'

/** Returns undefined while the view is loading, and if the token may not read it. */
export function usePartner(name: string): PartnerStatus | undefined {
  return useView('partners').value?.find(each => each.Name === name)
}

/** Returns the time at which the share of an intention source expired, or undefined if it has not. */
export function useExpiredAt(service: string, source: Source | undefined): string | undefined {
  const partners = useView('partners').value ?? []
  const shares = source?.SamenessGroup
    ? partners.flatMap(each => each.Shares.filter(row => isSame(row.Group, source.SamenessGroup)))
    : partners.find(each => each.Name === source?.Peer)?.Shares
  const share = shares?.find(row => isSame(row.Service, service) && row.Caller === source?.Name)
  if (Date.parse(source?.ExpiresAt ?? '') < Date.now()) return source?.ExpiresAt
  return share?.State === 'expired' ? share.ExpiresAt : undefined
}

export function PartnerState({ partner, ...peering }: Parameters<typeof partnerStateOf>[0] & { partner: PartnerStatus | undefined }) {
  // After a restart of the server, only the partner's status tells a lost peer from an invited one.
  if (partner?.State === 'disconnected' && ['PENDING', 'ESTABLISHING'].includes(peering.state)) peering.state = 'FAILING'
  const state = partnerStateOf(peering)
  if (state === 'guest') return <span class="tag">Guest</span>
  return <Status of={state === 'held' ? 'critical' : peering.state}>{label(partnerStateTexts[state])}</Status>
}

/** Shows the problems of a partner, and those of the services that are shared with it. */
export function PartnerProblems({ name, title }: { name: string; title: string }) {
  const shares = usePartner(name)?.Shares.filter(each => each.State === 'active') ?? []
  const own = useView('traffic', { peer: name, causes: 'true' }).value?.Problems.filter(each => each.Peer === name) ?? []
  const general = useView('traffic', { causes: 'true' }).value?.Problems.filter(each => each.Peer === '') ?? []
  const problems = [...own, ...general.filter(({ Service }) => shares.some(each => isSame(each.Service, Service)))]
  return problems.length === 0 ? null : (
    <Card title={title}>
      <Problems problems={problems} />
    </Card>
  )
}

export function LastCall({ at }: { at: string | undefined }) {
  if (!at) return <span class="muted">{at === '' ? 'None recorded' : '–'}</span>
  return <time dateTime={at}>{new Date(at).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'short' })}</time>
}
