/** `npm run bench -- calls`: the CPU of a sidecar pair for each kind of call, divided by Envoy's, worst first. */
import { Command } from 'commander'
import { build, listOf } from '../../flags.ts'
import { thisMachine } from '../report.ts'
import { geometricMean, intervalText } from '../statistics.ts'
import { aligned, machineLine, short } from '../table.ts'
import { kinds } from './kinds.ts'
import { measureCalls, type CallOptions, type CallRow } from './measure.ts'

const { build: builds, ...options } = new Command('npm run bench -- calls')
  .option('--only <kinds>', 'kinds of call, separated by commas', listOf(kinds.map(({ name }) => name)))
  .option('--rounds <number>', 'rounds for each kind', Number)
  .option('--seconds <number>', 'length of a round', Number)
  .option('--warm-up-seconds <number>', 'load on isthmus before the rounds of each kind', Number)
  .option('--build <dist>', 'also measure this build', (text: string, earlier: string[]) => [...earlier, build(text)], [])
  .parse()
  .opts<CallOptions & { build: string[] }>()

const labelOf = ({ of, over }: CallRow['ratios'][number]) => `${of} / ${over}`
const ratioOf = (row: CallRow, label: string) => row.ratios.find(each => labelOf(each) === label)

const rows = await measureCalls({ ...options, builds })
const gapOf = (row: CallRow) => ratioOf(row, 'isthmus / envoy')?.median ?? 0
const labels = [...new Set(rows.flatMap(({ ratios }) => ratios.map(labelOf)))]
const lines = rows
  .toSorted((a, b) => gapOf(b) - gapOf(a))
  .map(row => [
    row.name,
    short(row.isthmusMicros),
    row.envoyMicros === undefined ? '-' : short(row.envoyMicros),
    ...labels.map(label => ratioOf(row, label)).map(ratio => (ratio ? intervalText(ratio) : '-')),
  ])
const means = labels.map(label => geometricMean(rows.map(row => ratioOf(row, label)?.median ?? Number.NaN)).toFixed(2))
console.log(machineLine(thisMachine()))
console.log(aligned([['CPU per call', 'isthmus, µs', 'Envoy, µs', ...labels], ...lines, ['geometric mean', '', '', ...means]]))
