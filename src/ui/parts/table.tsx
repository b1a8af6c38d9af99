/** Tables with search and sorting. A long table renders only the rows near the viewport, and limits each row to one height. */
import type { ComponentChildren } from 'preact'
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks'
import { useValue } from '../live/state.ts'
import { remember, route } from '../route.ts'
import { number } from '../text.ts'
import { Empty } from './page.tsx'

/** The row height, which must equal `--row` in the stylesheets. */
const rowPixels = 46
const longFrom = 150
/** Rows are added and removed in steps of this many. */
const step = 10

export interface Column<Row> {
  title: string
  cell: (row: Row) => ComponentChildren
  sort?: (row: Row) => string | number
  /** The CSS classes of the column, such as `narrow`, `number` or `buttons`. On phones, a `wide-only` cell moves below the others, or is hidden in a long table. */
  class?: string
}

interface Props<Row> {
  name: string
  rows: readonly Row[]
  /** Rows are initially sorted by the column whose title is `sortBy`. Without `sortBy`, they keep their order. */
  columns: Column<Row>[]
  sortBy?: string
  id: (row: Row) => string
  /**
   * Returns the text that must contain every word of the search. Only one table on a page may set this, because the query is stored in the
   * URL.
   */
  search?: (row: Row) => string
  empty: ComponentChildren
}

export function Table<Row>({ name, rows, columns, sortBy, id, search, empty }: Props<Row>) {
  const query = useValue(route).get('q')
  const [order, setOrder] = useState({ title: sortBy, sign: 1 })
  const sorted = useMemo(() => sortRows(rows, columns.find(each => each.title === order.title)?.sort, id, order.sign), [rows, order])
  const found = useMemo(() => {
    const wanted = query.toLowerCase().split(' ').filter(Boolean)
    return search && query ? sorted.filter(row => wanted.every(word => search(row).toLowerCase().includes(word))) : sorted
  }, [sorted, query])
  const { body, from, to } = useWindow(found.length)
  if (rows.length === 0) return <>{empty}</>
  return (
    <>
      {search && (
        <div class="toolbar">
          <input
            type="search"
            aria-label={`Search ${name}`}
            placeholder={`Search ${name}`}
            value={query}
            onInput={event => remember('q', event.currentTarget.value)}
          />
          <span class="muted" role="status">
            {query ? `${number(found.length)} of ${number(rows.length)}` : `${number(rows.length)} in all`}
          </span>
        </div>
      )}
      <table class={found.length > longFrom ? 'long' : ''} aria-label={name} aria-rowcount={found.length + 1}>
        <thead>
          <tr aria-rowindex={1}>
            {columns.map(({ title, sort, class: kind }) => (
              <th scope="col" class={kind} aria-sort={title !== order.title ? undefined : order.sign > 0 ? 'ascending' : 'descending'}>
                {sort ? (
                  <button type="button" onClick={() => setOrder({ title, sign: title === order.title ? -order.sign : 1 })}>
                    {title}
                  </button>
                ) : (
                  <span>{title}</span>
                )}
              </th>
            ))}
          </tr>
        </thead>
        <tbody ref={body}>
          <Gap rows={from} />
          {found.slice(from, to).map((row, i) => (
            <TableRow key={id(row)} row={row} columns={columns} index={from + i + 2} isLong={found.length > longFrom} />
          ))}
          <Gap rows={found.length - to} />
        </tbody>
      </table>
      {found.length === 0 && <Empty title="Nothing matches the search" />}
    </>
  )
}

function sortRows<Row>(rows: readonly Row[], by: Column<Row>['sort'], id: (row: Row) => string, sign: number): readonly Row[] {
  if (!by) return rows
  const keyed = rows.map(row => ({ row, first: sortKey(by(row)), second: sortKey(id(row)) }))
  const compare = (a: string | number, b: string | number) => (a < b ? -1 : a > b ? 1 : 0)
  return keyed.sort((a, b) => sign * compare(a.first, b.first) || compare(a.second, b.second)).map(each => each.row)
}

/** Ignores case, and puts `app-2` before `app-10`. */
function sortKey(value: string | number): string | number {
  return typeof value === 'number' ? value : value.toLowerCase().replace(/[0-9]+/g, digits => digits.padStart(12, '0'))
}

/** Rows are memoized, so that scrolling renders only the newly added ones. */
function TableRow<Row>({ row, columns, index, isLong }: { row: Row; columns: Column<Row>[]; index: number; isLong: boolean }) {
  return useMemo(
    () => (
      <tr aria-rowindex={index}>
        {columns.map(column => (
          <td class={column.class} data-title={column.title}>
            {isLong ? <div onPointerEnter={titleIfCut}>{column.cell(row)}</div> : column.cell(row)}
          </td>
        ))}
      </tr>
    ),
    [row, columns, index, isLong],
  )
}

function titleIfCut({ currentTarget: cell }: { currentTarget: HTMLElement }): void {
  cell.title = cell.scrollWidth > cell.clientWidth || cell.scrollHeight > cell.clientHeight ? cell.innerText : ''
}

function Gap({ rows }: { rows: number }) {
  return rows > 0 ? <tr aria-hidden="true" style={{ height: `${rows * rowPixels}px` }} /> : null
}

function useWindow(count: number) {
  const body = useRef<HTMLTableSectionElement>(null)
  const [first, setFirst] = useState(0)
  const [height, setHeight] = useState(innerHeight)
  const isLong = count > longFrom
  useLayoutEffect(() => {
    if (!isLong) return undefined
    const ended = new AbortController()
    const look = () => {
      setFirst(Math.max(0, Math.floor(-(body.current?.getBoundingClientRect().top ?? 0) / rowPixels / step) - 1) * step)
      setHeight(innerHeight)
    }
    for (const event of ['scroll', 'resize']) addEventListener(event, look, { passive: true, signal: ended.signal })
    look()
    return () => ended.abort()
  }, [isLong])
  const size = isLong ? Math.ceil(height / rowPixels) + 3 * step : count
  const from = Math.max(0, Math.min(first, count - size))
  return { body, from, to: Math.min(count, from + size) }
}
