/** The graph of the mesh and its peers. The agent selects the nodes, and dagre places them whenever they or their edges change. */
import { graphlib, layout } from '@dagrejs/dagre'
import { useMemo, useRef, useState } from 'preact/hooks'
import type { MeshNode, MeshView } from '../../wire/views/ui-views.ts'
import { useView } from '../live/views.ts'
import { Check } from '../parts/fields.tsx'
import { Icon } from '../parts/icon.tsx'
import { Empty, Page, Show } from '../parts/page.tsx'
import { ServiceLink, toneOf } from '../parts/status.tsx'
import { ErrorFraction } from '../parts/usage.tsx'
import { href, remember, type Route } from '../route.ts'
import { counted, label, number, rate, visible } from '../text.ts'

interface Point {
  x: number
  y: number
}

const box = { width: 164, height: 56 }
const scrollbarPixels = 16

export function MeshPage({ get }: Route) {
  const view = useView('mesh', { name: get('q') })
  const { nodes = [], services = 0 } = view.value ?? {}
  const card = useRef<HTMLDivElement>(null)
  const [room, setRoom] = useState(Infinity)
  const shown = nodes.filter(each => each.kind === 'service').length
  return (
    <Page title="Mesh" about="Who calls whom. Solid lines carry calls now, and dashed ones are idle upstreams and exports.">
      <div class="card" ref={card}>
        <div class="toolbar wrapping">
          <input
            type="search"
            aria-label="Search the mesh"
            placeholder="Focus on a service or peer"
            value={get('q')}
            onInput={event => remember('q', event.currentTarget.value)}
          />
          <Check checked={room < Infinity} onChange={fits => setRoom(fits ? card.current!.clientWidth - scrollbarPixels : Infinity)}>
            Fit to width
          </Check>
          <span class="muted" role="status">
            {view.value && `${shown < services ? `${number(shown)} of ` : ''}${counted(services, 'service')}`}
          </span>
        </div>
        <Show view={view}>
          {mesh =>
            nodes.length > 0 ? (
              <Picture {...mesh} room={room} />
            ) : (
              <Empty title={get('q') ? 'Nothing matches the search' : 'No services in the mesh'} />
            )
          }
        </Show>
      </div>
      {shown < services && !get('q') && <p class="hint">Peers, services with problems and the busiest are shown. Search for any other.</p>}
    </Page>
  )
}

function Picture({ nodes, edges, room }: MeshView & { room: number }) {
  const shape = JSON.stringify([nodes.map(each => each.id), edges.map(each => [each.from, each.to])])
  const { width, height, places, paths } = useMemo(() => layOut({ nodes, edges }), [shape])
  const names = new Map(nodes.map(each => [each.id, each.name]))
  return (
    <div class="mesh" tabIndex={0} role="group" aria-label="Graph of the mesh">
      <div style={{ width: `${width}px`, height: `${height}px`, zoom: String(Math.min(1, room / width)) }}>
        <svg class="edges" aria-hidden="true">
          {edges.map(({ from, to, calls, errors }, i) => (
            <path
              data-edge={`${from} > ${to}`}
              class={errors > 0 ? 'bad' : calls > 0 ? 'good' : 'neutral'}
              d={paths[i]}
              stroke-width={1.2 + Math.min(3, Math.log10(1 + calls))}
              stroke-dasharray={calls > 0 ? undefined : '4 5'}
            />
          ))}
        </svg>
        <ul>
          {nodes.map((node, i) => (
            <li
              key={node.id}
              class={`box ${node.problem?.severity === 'critical' ? 'failed' : node.kind === 'service' ? '' : 'remote'}`}
              style={{ left: `${places[i]!.x}px`, top: `${places[i]!.y}px`, width: `${box.width}px`, height: `${box.height}px` }}
              title={visible(node.problem?.text ?? node.name)}
            >
              <NodeText {...node} />
              <span class="unseen">{edges.flatMap(({ from, to }) => (from === node.id ? `calls ${names.get(to)}` : [])).join(', ')}</span>
            </li>
          ))}
        </ul>
      </div>
    </div>
  )
}

function NodeText({ kind, name, problem, hidden, calls, errors }: MeshNode) {
  return (
    <>
      <span class="row">
        {kind === 'service' ? (
          <ServiceLink service={name} peer="" />
        ) : (
          <a class="name peer" href={kind === 'peer' ? href('peer', { name }) : undefined}>
            {label(kind)} {name}
          </a>
        )}
        {problem && (
          <span class={`tinted ${toneOf(problem.severity)}`} role="img" aria-label={visible(problem.text)}>
            <Icon name={toneOf(problem.severity)} />
          </span>
        )}
      </span>
      <span class="row hint">
        <span>
          {calls > 0 && rate(calls)} {errors > 0 && <ErrorFraction calls={calls} errors={errors} />}
        </span>
        {hidden > 0 && (
          <a href={href('mesh', { q: name })} aria-label={`+${number(hidden)} more neighbours of ${visible(name)}`}>
            +{number(hidden)} more
          </a>
        )}
      </span>
    </>
  )
}

function layOut({ nodes, edges }: Pick<MeshView, 'nodes' | 'edges'>) {
  const graph = new graphlib.Graph().setGraph({ rankdir: 'LR', nodesep: 14, edgesep: 10, ranksep: 48, marginx: 20, marginy: 24 })
  for (const { id } of nodes) graph.setNode(id, { ...box })
  for (const { from, to } of edges) graph.setEdge(from, to, {})
  layout(graph)
  const place = (id: string) => graph.node(id) as Point
  const paths = edges.map(({ from, to }) => curve(place(from), (graph.edge(from, to) as { points: Point[] }).points, place(to)))
  return { ...(graph.graph() as typeof box), places: nodes.map(({ id }) => place(id)), paths }
}

/**
 * Returns the SVG path from the side of one box to the side of another. It runs horizontally through the gap that dagre left in each column.
 */
function curve(from: Point, route: Point[], to: Point): string {
  const sign = Math.sign(to.x - from.x)
  const half = (sign * box.width) / 2
  // The points of dagre's route alternate between the columns and the spaces between them. Keep only the points in columns.
  const stops = [from, ...route.slice(1, -1).filter((_, i) => i % 2 === 1), to]
  const parts = stops.slice(1).map((stop, i) => {
    const middle = (stops[i]!.x + stop.x) / 2 - 4 * sign
    return `C${middle} ${stops[i]!.y} ${middle} ${stop.y} ${stop.x - half - 9 * sign} ${stop.y}H${stop === to ? stop.x - half - 3 * sign : stop.x + half}`
  })
  return `M${from.x + half} ${from.y}${parts.join('')}m0 0l${-4 * sign} -4m${4 * sign} 4l${-4 * sign} 4`
}
