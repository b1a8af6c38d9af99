/** Shows the access report of the last change. It stays on other pages only if the change is not enforced yet. */
import { lastAccess } from '../live/api.ts'
import { useValue } from '../live/state.ts'
import { isRedirect } from '../route.ts'
import { Notice } from './status.tsx'

addEventListener('hashchange', ({ newURL }) => !isRedirect(newURL) && lastAccess.value?.IsEnforced && lastAccess.set(undefined))

export function AccessNotice() {
  const report = useValue(lastAccess)
  if (!report) return null
  const { Unconfirmed, Allowed = [], Refused = [], Open, Notes = [], Omitted } = report
  const lists = { 'Not confirmed': Unconfirmed, 'Now allowed': Allowed, 'Now refused': Refused, 'Still open': Open, Warning: Notes }
  const lines = Object.entries(lists).flatMap(([label, items]) => items.map(({ Text, Advice }) => `${label}: ${Text} ${Advice}`))
  if (Omitted > 0) lines.push(`And ${Omitted} more.`)
  if (lines.length === 0) return null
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
