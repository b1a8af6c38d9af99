/**
 * Draws boxes in columns, joined by curves. The text and links in the boxes carry all the information, so on phones the boxes are stacked
 * without curves.
 */
import type { ComponentChildren } from 'preact'
import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import type { Tone } from './status.tsx'

export interface GraphColumn {
  title: string
  boxes: { id: string; class?: string; content: ComponentChildren }[]
}

export interface Edge {
  from: string
  to: string
  tone: Tone
  isDashed?: boolean
  /** A weight from 0 to 1. A higher value draws a wider curve. */
  share?: number
}

export function Graph({ columns, edges }: { columns: GraphColumn[]; edges: Edge[] }) {
  const frame = useRef<HTMLDivElement>(null)
  const [paths, setPaths] = useState<string[]>([])
  useLayoutEffect(() => {
    const measure = () => setPaths(curves(frame.current!, edges))
    const observer = new ResizeObserver(measure)
    observer.observe(frame.current!)
    measure()
    return () => observer.disconnect()
  }, [edges])
  return (
    <div class="graph" ref={frame}>
      <svg class="edges" aria-hidden="true">
        {edges.map(({ from, to, tone, isDashed, share = 0 }, i) => (
          <path
            data-edge={`${from} > ${to}`}
            class={tone}
            d={paths[i]}
            stroke-width={1.5 + 2.5 * share}
            stroke-dasharray={isDashed ? '4 5' : undefined}
          />
        ))}
      </svg>
      {columns.map(({ title, boxes }) => (
        <div class="column" key={title}>
          <h3>{title}</h3>
          <ul>
            {boxes.map(box => (
              <li key={box.id} data-box={box.id} class={`box ${box.class ?? ''}`}>
                {box.content}
              </li>
            ))}
          </ul>
        </div>
      ))}
    </div>
  )
}

function curves(frame: HTMLElement, edges: readonly Edge[]): string[] {
  const origin = frame.getBoundingClientRect()
  const boxes = new Map(
    [...frame.querySelectorAll<HTMLElement>('[data-box]')].map(each => [each.dataset['box'], each.getBoundingClientRect()]),
  )
  return edges.map(edge => {
    const [from, to] = [boxes.get(edge.from), boxes.get(edge.to)]
    if (!from || !to) return ''
    // Curves that end at one box are spread over its height.
    const arriving = edges.filter(each => each.to === edge.to)
    const [x1, y1] = [from.right - origin.x, from.y + from.height / 2 - origin.y]
    const [x2, y2] = [to.left - origin.x - 3, to.y + (to.height * (arriving.indexOf(edge) + 1)) / (arriving.length + 1) - origin.y]
    const middle = (x1 + x2 - 8) / 2
    return `M${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2 - 8} ${y2}H${x2}m0 0l-4-4m4 4l-4 4`
  })
}
