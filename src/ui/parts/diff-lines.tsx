/** Lines that begin with `+` or `-`, in the colours of a diff. */
import type { ComponentChildren } from 'preact'

export function DiffLines({ lines, children }: { lines: readonly string[]; children?: ComponentChildren }) {
  return (
    <figure class="difference">
      {children && <figcaption>{children}</figcaption>}
      <pre>
        {lines.map(line => (line.startsWith('+') ? <ins>{line}</ins> : line.startsWith('-') ? <del>{line}</del> : <span>{line}</span>))}
      </pre>
    </figure>
  )
}

/** Returns all lines from the first to the last that differ, with a few lines of context. */
export function diffOf(beforeText: string, afterText: string): string[] {
  const [before, after] = [beforeText, afterText].map(text => (text ? text.split(/\r?\n/) : [])) as [string[], string[]]
  const most = Math.min(before.length, after.length)
  let [head, tail] = [0, 0]
  while (head < most && before[head] === after[head]) head += 1
  while (head + tail < most && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1
  const kept = (from: number, to: number) => after.slice(Math.max(0, from), to).map(line => `  ${line}`)
  return [
    ...kept(head - 3, head),
    ...before.slice(head, before.length - tail).map(line => `- ${line}`),
    ...after.slice(head, after.length - tail).map(line => `+ ${line}`),
    ...kept(after.length - tail, after.length - tail + 3),
  ]
}
