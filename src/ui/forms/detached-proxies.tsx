/** Warns in a preview about proxies that receive no updates, such as those with a deleted token. They would not apply the previewed change. */
import type { Entry, WhatIfAnswer } from '../../wire/views/ui-views.ts'
import { useView } from '../live/views.ts'
import { Notice } from '../parts/status.tsx'
import { isSame } from '../text.ts'

interface Props {
  entries: Entry[]
  calls: WhatIfAnswer['Changed']
}

const kinds = new Set(['proxy-detached', 'token-refused', 'agent-lost'])
/** With more names than this, the problems of all services are read. */
const maxNames = 20

/** The services whose proxies apply the entries. `*` stands for all. */
function appliers({ entries, calls }: Props): string[] {
  return entries.flatMap(({ Kind, Name }) => {
    if (Kind === 'service-intentions' || Kind.endsWith('-gateway')) return Name
    if (Kind === 'proxy-defaults' || Kind === 'mesh' || Kind === 'jwt-provider' || Kind === 'sameness-group') return '*'
    if (Kind === 'exported-services') return calls.map(each => each.Destination)
    return [...(Kind === 'service-defaults' ? [Name] : []), ...calls.map(each => each.Source)]
  })
}

export function DetachedProxies(props: Props) {
  const names = [...new Set(appliers(props))]
  const isAll = names.includes('*')
  const problems = useView('traffic', { name: isAll || names.length > maxNames ? [] : names }).value?.Problems ?? []
  const isPartlyHidden = useView('cluster').value?.readsAll === false && props.entries.some(each => each.Kind === 'service-intentions')
  return (
    <>
      {problems
        .filter(({ Kind, Service }) => kinds.has(Kind) && (isAll || names.some(name => isSame(name, Service))))
        .map(({ Text, Advice }) => (
          <Notice tone="warn">
            {Text} <strong>It would not apply this change, and follows the last rules that it received.</strong> {Advice}
          </Notice>
        ))}
      {isPartlyHidden && <p class="hint">A sidecar that gets no changes is reported here only if this token reads it and its node.</p>}
    </>
  )
}
