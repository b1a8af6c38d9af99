/** Components that show states and names consistently on all pages. Each state has a colour, an icon and a word. */
import type { ComponentChildren } from 'preact'
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { Party } from '../entries.ts'
import { partitions } from '../live/partitions.ts'
import { useValue } from '../live/state.ts'
import { serviceHref } from '../route.ts'
import { label, parseName } from '../text.ts'
import { Icon } from './icon.tsx'

export type Tone = 'good' | 'warn' | 'bad' | 'neutral' | 'info'

const states: [Tone, string[]][] = [
  ['bad', ['critical', 'deny', 'unreachable', 'failed', 'failing', 'frozen', 'down']],
  ['warn', ['warning', 'stale', 'detached', 'terminated']],
  ['info', ['depends', 'unknown', 'pending', 'establishing']],
  ['good', ['passing', 'allow', 'ok', 'active', 'fresh', 'up']],
]

export const toneOf = (state: string): Tone => states.find(([, names]) => names.includes(state.toLowerCase()))?.[0] ?? 'neutral'

/** Sorts the worst health first. */
export const healthRank = { critical: 0, warning: 1, maintenance: 2, passing: 3 } as const

export function Status({
  of,
  targets = [],
  children,
}: {
  of: string
  targets?: readonly string[] | undefined
  children?: ComponentChildren
}) {
  return (
    <span class={`status ${toneOf(of)}`}>
      <Icon name={toneOf(of)} />
      {children ?? (of === 'unknown' ? deciderLabel(targets) : label(of))}
    </span>
  )
}

/** Returns the label for a call with the verdict `unknown`. It says whether a peer or another partition decides, depending on the targets. */
function deciderLabel(targets: readonly string[]): string {
  const names = targets.map(parseName)
  if (!names.some(each => each.partition)) return 'Peer decides'
  return names.some(each => each.peer) ? 'Peer or partition decides' : 'Partition decides'
}

/** Shows a service name. A name with "@" or surrounding whitespace is quoted, so that it cannot be mistaken for another service. */
export function Name({ service, peer, partition, group }: Party) {
  return (
    <span class="name">
      {partition && <span class="peer">{partition}/default/</span>}
      {service === '*' ? <em>any service</em> : <bdi>{/@|^\s|\s$/.test(service) ? `"${service}"` : service}</bdi>}
      {peer && <span class="peer">@{peer}</span>}
      {group && <span class="peer"> in group {group}</span>}
    </span>
  )
}

/** A service of another partition is a link only if the token may open that partition. */
export function ServiceLink({ tab, ...of }: ServiceName & { tab?: string }) {
  const name = <Name {...of} />
  const open = useValue(partitions)
  const isClosed = of.partition && !open.includes(of.partition)
  return of.service === '*' || isClosed ? name : <a href={serviceHref(of, tab)}>{name}</a>
}

export function Tags({ tags }: { tags: readonly string[] }) {
  return (
    <>
      {tags.map(tag => (
        <bdi class="tag">{tag}</bdi>
      ))}
    </>
  )
}

export function Notice({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return (
    <div class={`notice ${tone}`} role={tone === 'bad' ? 'alert' : undefined}>
      <Icon name={tone} />
      <div>{children}</div>
    </div>
  )
}
