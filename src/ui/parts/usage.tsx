/** Inbound usage: the error percentage, the sparkline of the last minutes, and the table of callers. */
import type { History } from '../../mesh/diagnostics/traffic-summary.ts'
import type { CallRate, UsageView } from '../../wire/views/ui-views.ts'
import { useView } from '../live/views.ts'
import { duration, nameText, number, rate } from '../text.ts'
import { Card, Empty, Show } from './page.tsx'
import { Name, ServiceLink } from './status.tsx'
import { Table, type Column } from './table.tsx'

type Row = UsageView['callers'][number]

export const errorFraction = ({ calls, errors }: CallRate) => (errors > 0 ? errors / Math.max(calls, errors) : 0)

export function ErrorFraction(of: CallRate) {
  const percent = 100 * errorFraction(of)
  if (percent === 0) return <span class="muted">{of.calls > 0 ? '0%' : '–'}</span>
  return <span class="tinted bad">{percent < 1 ? '<1' : Math.round(percent)}%</span>
}

export function Sparkline({ of }: { of: History | undefined }) {
  if (!of) return null
  const [peak, worst] = [Math.max(...of.calls), Math.max(...of.errors)]
  const points = (values: number[]) => values.map((value, i) => `${i},${1 - value / (Math.max(peak, worst) || 1)}`).join(' ')
  const last = of.calls.length - 1
  return (
    <svg class="sparkline" viewBox={`0 0 ${last} 1`} preserveAspectRatio="none" role="img">
      <title>{`Last 5 minutes: up to ${rate(peak)}${worst > 0 ? `, errors up to ${rate(worst)}` : ''}`}</title>
      <polygon points={`0,1 ${points(of.calls)} ${last},1`} />
      {worst > 0 && <polygon class="bad" points={`0,1 ${points(of.errors)} ${last},1`} />}
      <polyline points={points(of.calls)} />
    </svg>
  )
}

function byteRate(count: number): string {
  const power = [999.5, 999.5e3, 999.5e6].filter(bound => count >= bound).length
  return `${Number((count / 1000 ** power).toPrecision(3))} ${['B', 'kB', 'MB', 'GB'][power]}/s`
}

const rateOf = (row: Row): CallRate => ({ calls: row.requests + row.connections, errors: row.errors + row.failedConnections })
const figures: Column<Row>[] = [
  { title: 'Calls', class: 'number short', sort: row => rateOf(row).calls, cell: row => rate(rateOf(row).calls) },
  { title: 'Errors', class: 'number short', sort: row => errorFraction(rateOf(row)), cell: row => <ErrorFraction {...rateOf(row)} /> },
  { title: '4xx', class: 'number short wide-only', sort: row => row.clientErrors, cell: row => rate(row.clientErrors) },
  { title: 'p99', class: 'number short wide-only', sort: row => row.p99Ms ?? 0, cell: row => duration(row.p99Ms) },
  { title: 'Received', class: 'number widest-only', sort: row => row.receivedBytes, cell: row => byteRate(row.receivedBytes) },
  { title: 'Sent', class: 'number widest-only', sort: row => row.sentBytes, cell: row => byteRate(row.sentBytes) },
]

/** Shows the usage of one service by caller, or the usage of all services by one peer. */
export function UsageCard({ service, peer }: { service?: string; peer?: string }) {
  const view = useView('usage', { name: service, peer })
  const { omitted = 0, history } = view.value ?? {}
  const caller = (row: Row) => (
    <>
      {row.service === '' && <em>others</em>}
      <Name {...row} />
      {peer && (
        <>
          {' '}
          to <ServiceLink service={row.to} peer="" />
        </>
      )}
    </>
  )
  return (
    <Card
      title={peer ? `Usage by ${peer}` : 'Usage by caller'}
      about={`Rates of the last 10 seconds, and a chart of the last 5 minutes.${omitted > 0 ? ` ${number(omitted)} more are not shown.` : ''}`}
      actions={<Sparkline of={history} />}
    >
      <Show view={view}>
        {({ callers }) => (
          <Table
            name="usage"
            rows={callers}
            sortBy="Caller"
            id={row => JSON.stringify([row.service, row.peer, row.partition, row.to])}
            empty={<Empty title="No inbound calls" />}
            columns={[{ title: 'Caller', sort: nameText, cell: caller }, ...figures]}
          />
        )}
      </Show>
    </Card>
  )
}
