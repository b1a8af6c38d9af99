// Access logs and spans with destinations that are rotated, stalled, away or not allowed.
import { execFileSync } from 'node:child_process'
import { constants, linkSync, mkdirSync, openSync, readFileSync, renameSync, symlinkSync, truncateSync, writeFileSync } from 'node:fs'
import { Socket } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { openDestination } from '../../../src/proxy/telemetry/log-destination.ts'
import { LogWriter } from '../../../src/proxy/telemetry/log-writer.ts'
import { exporterLimits, SpanExporter } from '../../../src/proxy/telemetry/span-exporter.ts'
import type { Span } from '../../../src/wire/proxies/spans.ts'
import { startCollector } from '../../support/collector.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { eventually, until } from '../../support/until.ts'

const outside = temporaryDirectory('log')
const directory = (process.env['ISTHMUS_ACCESS_LOG_DIRS'] = join(outside, 'logs'))
mkdirSync(directory)
t.jobs = 8
// The collectors share this process, and a repeated export would use up the next prepared response.
Object.assign(exporterLimits, { timeoutMs: 60_000 })

function newLosses() {
  const said = new Set<string>()
  return { said, dropped: { count: 0 }, failures: { report: (_level: string, _upstream: string, text: string) => void said.add(text) } }
}

t.test('only plain files in the directories of the host are opened', async t => {
  const other = `${directory}-other`
  writeFileSync(other, '')
  symlinkSync(other, join(directory, 'soft'))
  symlinkSync(outside, join(directory, 'up'))
  linkSync(other, join(directory, 'hard'))
  for (const path of [other, `${directory}/../x`, `${directory}/up/x`, `${directory}/..`])
    await t.rejects(openDestination(path), /this host allows/)
  for (const name of ['soft', 'hard']) await t.rejects(openDestination(join(directory, name)), /is a link/)
  await t.rejects(openDestination('access.log'), /absolute/)
  await t.rejects(openDestination(other, {}), /ISTHMUS_ACCESS_LOG_DIRS=DIRECTORY/)
})

t.test('a file is written once it can be, and followed when it is truncated or renamed', async t => {
  const path = join(directory, 'later', 'access.log')
  const losses = newLosses()
  const writer = new LogWriter(path, losses)
  t.teardown(() => writer.close(10_000))
  writer.write(Buffer.from('lost\n'))
  await eventually(() => losses.dropped.count === 1)
  t.match([...losses.said], [/^dropping lines of the access log .*ENOENT/])
  mkdirSync(join(directory, 'later'))
  for (const line of ['one\n', 'two\n']) {
    writer.write(Buffer.from(line))
    await until(line, async () => readFileSync(path, 'utf8') === line)
    truncateSync(path)
  }
  renameSync(path, `${path}.1`)
  let written = ''
  await until('a new file', async () => {
    writer.write(Buffer.from('x\n'))
    written += 'x\n'
    return readFileSync(path)
  })
  await writer.close(10_000)
  t.equal(readFileSync(`${path}.1`, 'utf8') + readFileSync(path, 'utf8'), written)
})

t.test('two writers on a stalled pipe drop whole lines, count them, and go on when it is read', async t => {
  const path = join(directory, 'pipe')
  execFileSync('mkfifo', [path])
  const fd = openSync(path, constants.O_RDWR | constants.O_NONBLOCK)
  const losses = newLosses()
  const writers = [new LogWriter(path, losses), new LogWriter(path, losses)]
  const lines = ['a'.repeat(999), 'b'.repeat(999)]
  for (let i = 0; i < 12_000; i++) writers[i % 2]!.write(Buffer.from(`${lines[i % 2]}\n`))
  t.match([...losses.said], [/too slow/])
  let read = ''
  const reader = new Socket({ fd, writable: false }).on('data', bytes => (read += bytes.toString()))
  t.teardown(() => reader.destroy())
  await Promise.all(writers.map(each => each.close(60_000)))
  await eventually(() => read.length / 1000 + losses.dropped.count === 12_000)
  t.same([...new Set(read.split('\n'))].toSorted(), ['', ...lines])
})

const ids = { traceId: 'ab'.repeat(16), parentId: 'cd'.repeat(8), name: 'GET é', kind: 'CLIENT' } as const
const span: Span = {
  ...ids,
  spanId: 'ef'.repeat(8),
  traceState: '',
  startMs: 1_700_000_000_000.25,
  durationMs: 1.5,
  shared: { zero: 0, none: '' },
  attributes: { size: 2 ** 40, text: '語'.repeat(99) },
  error: '',
}

for (const protocol of ['otlp-http', 'otlp-grpc', 'zipkin'] as const) {
  t.test(`a span arrives by ${protocol}, and a collector that is away costs only spans`, async t => {
    const collector = await startCollector(protocol === 'otlp-grpc')
    const losses = newLosses()
    for (let i = 0; i < 2; i++) {
      const exporter = new SpanExporter({ protocol, url: collector.url, percent: 1 }, { 'service.name': 'web' }, losses)
      exporter.add(span)
      await exporter.close(30_000)
      collector.close()
    }
    const tags = { 'service.name': 'web', zero: '0', size: String(2 ** 40), text: '語'.repeat(99) }
    t.has(collector.spans, [{ ...ids, id: span.spanId, timestamp: 1_700_000_000_000_250, duration: 1500, tags }])
    t.equal(losses.dropped.count, 1)
  })
}

t.test('a busy collector is asked again, and a silent one neither fills the memory nor delays the end', async t => {
  const collector = await startCollector()
  t.teardown(() => collector.close())
  collector.refusals.push(503, 200, 0)
  const losses = newLosses()
  const exporter = new SpanExporter({ protocol: 'zipkin', url: collector.url, percent: 1 }, {}, losses)
  for (let i = 0; i < 5000; i++) exporter.add(span)
  t.equal(losses.dropped.count, 5000 - exporterLimits.queue - exporterLimits.batch)
  await eventually(() => collector.refusals.length === 0)
  await exporter.close(10)
  t.same(collector.spans.length, exporterLimits.batch, 'one batch reaches the collector')
  t.same(losses.dropped.count, 5000 - exporterLimits.batch, 'all other spans are counted as dropped')
})

for (const protocol of ['otlp-http', 'otlp-grpc'] as const) {
  t.test(`by ${protocol}, a batch is repeated when the collector asks for it, and the spans that it rejects are counted`, async t => {
    const collector = await startCollector(protocol === 'otlp-grpc')
    t.teardown(() => collector.close())
    collector.refusals.push(protocol === 'otlp-grpc' ? 10 : 429)
    collector.rejections.push(0, 200)
    const losses = newLosses()
    const exporter = new SpanExporter({ protocol, url: collector.url, percent: 1 }, {}, losses)
    const startedMs = performance.now()
    for (let i = 0; i < exporterLimits.batch; i++) exporter.add(span)
    await eventually(() => losses.dropped.count > 0)
    t.same(collector.spans.length, exporterLimits.batch, 'the repeated batch reaches the collector')
    t.same(losses.dropped.count, 200, 'the rejected spans are counted as dropped')
    t.match([...losses.said], [/rejected some of them; its own log says why$/])
    if (protocol === 'otlp-http') t.ok(performance.now() - startedMs > 1900)
    await exporter.close(10)
  })
}
