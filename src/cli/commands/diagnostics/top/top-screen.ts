/** The live view of `isthmus top` on the alternate screen of a terminal. `close` leaves the terminal as it was. */
import { emitKeypressEvents, type Key } from 'node:readline'
import type { ReadStream, WriteStream } from 'node:tty'
import type { TrafficSummary } from '../../../../mesh/diagnostics/traffic-summary.ts'
import { shortened, sortOrders, topLines, wrapped, type Line, type SortOrder } from './top-lines.ts'

export interface TopScreenOptions {
  output: WriteStream
  /** The keyboard input; undefined if standard input is not a terminal. */
  input: ReadStream | undefined
  sort: SortOrder
  hasColors: boolean
  onQuit: () => void
}

/** `enter` switches to the alternate screen, hides the cursor and disables line wrapping. `leave` undoes all three. */
const enter = '\x1b[?1049h\x1b[?25l\x1b[?7l'
const leave = '\x1b[?7h\x1b[?25h\x1b[?1049l'
const styles = { heading: '1', critical: '31', warning: '33' } as const

export class TopScreen {
  readonly #options: TopScreenOptions
  #summary: TrafficSummary
  #failure: string | undefined
  #sort: SortOrder
  #showsAllProblems = false
  #firstLine = 0

  constructor(first: TrafficSummary, options: TopScreenOptions) {
    const { input, output } = options
    this.#options = options
    this.#summary = first
    this.#sort = options.sort
    output.on('resize', this.#draw).write(enter)
    if (input) emitKeypressEvents(input)
    input?.on('error', options.onQuit).setRawMode(true).on('keypress', this.#onKey)
    this.#draw()
  }

  show(summary: TrafficSummary): void {
    this.#summary = summary
    this.#failure = undefined
    this.#draw()
  }

  /** Shows an error message above the last summary, which stays on the screen. */
  fail(message: string): void {
    this.#failure = `Not up to date; retrying. ${message.split('\n', 1)[0]}`
    this.#draw()
  }

  close(): void {
    const { input, output } = this.#options
    input?.off('keypress', this.#onKey).setRawMode(false).pause()
    output.off('resize', this.#draw).write(leave)
  }

  readonly #onKey = (_: unknown, { name = '', ctrl }: Key): void => {
    if (name === 'q' || (ctrl && (name === 'c' || name === 'd'))) return this.#options.onQuit()
    if (name === 's') this.#sort = sortOrders[(sortOrders.indexOf(this.#sort) + 1) % sortOrders.length]!
    if (name === 'p') this.#showsAllProblems = !this.#showsAllProblems
    const page = this.#options.output.rows - 2
    const steps: Record<string, number> = { down: 1, j: 1, up: -1, k: -1, pagedown: page, space: page, pageup: -page }
    this.#firstLine = name === 'home' ? 0 : name === 'end' ? Infinity : this.#firstLine + (steps[name] ?? 0)
    this.#draw()
  }

  readonly #draw = (): void => {
    const { output, hasColors } = this.#options
    // A serial console has no size.
    const [width, height] = [output.columns || 80, output.rows || 24]
    const maxProblems = this.#showsAllProblems ? Infinity : Math.ceil(height / 5)
    const failure = this.#failure === undefined ? [] : wrapped(this.#failure, width).map((text): Line => ({ text, style: 'critical' }))
    const all = topLines(this.#summary, { sort: this.#sort, width, maxProblems })
    const room = Math.max(0, height - failure.length - 1)
    const first = (this.#firstLine = Math.max(0, Math.min(this.#firstLine, all.length - room)))
    const scroll = all.length > room ? `  arrows scroll (${first + 1}-${first + room} of ${all.length})` : ''
    const lines: Line[] = [
      ...failure,
      ...Array.from({ length: room }, (_, i) => all[first + i] ?? { text: '' }),
      { text: `q quit  s sort (${this.#sort})  p all problems${scroll}`, style: 'heading' },
    ]
    const drawn = ({ text, style }: Line) => `\x1b[2K\x1b[${style && hasColors ? styles[style] : ''}m${shortened(text, width)}\x1b[m`
    output.write(`\x1b[H${lines.slice(0, height).map(drawn).join('\r\n')}`)
  }
}
