/** Shows which proxies have not confirmed the last revocation, and which access it has left open. It stays until it is dismissed. */
import { lastAccess } from '../live/api.ts'
import { useValue } from '../live/state.ts'
import { Notice } from './status.tsx'

export function AccessNotice() {
  const report = useValue(lastAccess)
  if (!report || report.Unconfirmed.length + report.Open.length + (report.Refused?.length ?? 0) === 0) return null
  const lines = [
    ...report.Unconfirmed.map(({ Text, Advice }) => `Not confirmed: ${Text} ${Advice}`),
    ...(report.Refused ?? []).map(({ Text, Advice }) => `Now refused: ${Text} ${Advice}`),
    ...report.Open.map(({ Text, Advice }) => `Still open: ${Text} ${Advice}`),
    ...(report.Omitted > 0 ? [`And ${report.Omitted} more.`] : []),
  ]
  return (
    <Notice tone={report.IsEnforced ? 'warn' : 'bad'}>
      <strong>The change is saved{report.IsEnforced ? '.' : ', but calls that it forbids may still pass.'}</strong>
      {`\n${lines.join('\n')}\n`}
      <button type="button" class="small" onClick={() => lastAccess.set(undefined)}>
        Dismiss
      </button>
    </Notice>
  )
}
