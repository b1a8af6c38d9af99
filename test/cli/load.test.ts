// `isthmus load`: arrivals at the rate that was asked for, times from when a request was due, and the end of every kind of response.
import { once } from 'node:events'
import { createServer, type RequestListener, type Server, type ServerResponse } from 'node:http'
import { createServer as createTcpServer } from 'node:net'
import { text as textOf } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { arrivals, dueTimes, nowMs } from '../../src/cli/commands/diagnostics/load/arrivals.ts'
import type { Target } from '../../src/cli/commands/diagnostics/load/connection.ts'
import { ResponseReader } from '../../src/cli/commands/diagnostics/load/response-reader.ts'
import { closedLoop, openLoop } from '../../src/cli/commands/diagnostics/load/loops.ts'
import { Recorder, Samples } from '../../src/cli/commands/diagnostics/load/recorder.ts'
import { reportText } from '../../src/cli/commands/diagnostics/load/report-text.ts'
import { freePorts } from '../support/free-ports.ts'
import { cliPath, start, until } from '../support/processes.ts'
import { seeded } from '../support/seeded.ts'
import { isthmus } from './harness.ts'
import { load } from './load-report.ts'

async function serve(t: { teardown(fn: () => void): unknown }, listener: RequestListener): Promise<number> {
  const server: Server = createServer(listener)
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    server.closeAllConnections()
    server.close()
  })
  return (server.address() as { port: number }).port
}

const target = (port: number, more: Partial<Target> = {}): Target => ({
  host: '127.0.0.1',
  port,
  method: 'GET',
  bytes: Buffer.from('GET / HTTP/1.1\r\nhost: x\r\n\r\n'),
  timeoutMs: 5000,
  ...more,
})

t.test('gaps are exponential: their mean is that of the rate, and a third of them are longer than it', t => {
  const times = [...dueTimes({ count: 200_000, durationMs: 200_000, pacing: 'poisson' }, seeded(3))]
  const gaps = times.map((atMs, i) => atMs - (times[i - 1] ?? 0))
  t.ok(times.at(-1)! < 200_000, 'all are due within the duration')
  const mean = gaps.reduce((sum, each) => sum + each, 0) / gaps.length
  t.ok(Math.abs(mean - 1) < 0.02, `mean ${mean} ms at 1,000 a second`)
  const longer = gaps.filter(each => each > 1).length / gaps.length
  t.ok(Math.abs(longer - Math.exp(-1)) < 0.01, `${longer} are longer than the mean`)
  t.ok(
    gaps.every(each => each >= 0 && Number.isFinite(each)),
    'none is negative or endless',
  )
  t.end()
})

t.test('constant pacing has equal gaps', async t => {
  t.strictSame([...dueTimes({ count: 4, durationMs: 1000, pacing: 'constant' })], [0, 250, 500, 750])
})

t.test('arrivals come at the rate, none before it is due', async t => {
  const due: number[] = []
  let early = 0
  await arrivals({ count: 500, durationMs: 1000, pacing: 'poisson' }, intendedMs => {
    if (nowMs() < intendedMs - 0.1) early += 1
    due.push(intendedMs)
  })
  t.equal(due.length, 500)
  t.equal(early, 0)
  t.same(
    due,
    [...due].sort((a, b) => a - b),
  )
})

t.test('a stall is seen by every request that was due in it', async t => {
  let served = 0
  const port = await serve(t, (_incoming, outgoing) => {
    served += 1
    if (served === 1) setTimeout(() => outgoing.end('late'), 400)
    else outgoing.end('ok')
  })
  // Ten requests, one each 20 ms, over one connection, which the first one holds for 400 ms.
  const every20Ms: typeof arrivals = async (_wish, due) => {
    const startMs = nowMs()
    for (let i = 0; i < 10; i++) {
      await new Promise(resolve => setTimeout(resolve, Math.max(0, startMs + i * 20 - nowMs())))
      due(startMs + i * 20)
    }
    return startMs
  }
  const report = await openLoop(target(port), { connections: 1, durationMs: 200, rate: 50 }, every20Ms)
  t.equal(report.answered, 10)
  t.equal(report.errors, 0)
  // The last was due at 180 ms and could not be answered before 400 ms.
  t.ok(report.latencyMs.p50 > 270, `p50 ${report.latencyMs.p50} ms`)
  t.ok(report.latencyMs.mean > 250, `mean ${report.latencyMs.mean} ms: not the 40 ms that send times would give`)
  t.ok(report.latencyMs.p99 >= 390, `p99 ${report.latencyMs.p99} ms`)
})

t.test('what never comes is counted', async t => {
  const port = await serve(t, (_incoming, outgoing) => {
    outgoing.statusCode = 503
    outgoing.end()
  })
  const refused = await closedLoop(target((await freePorts(1))[0]!), { connections: 2, durationMs: 150 })
  t.equal(refused.answered, 0)
  t.ok(refused.failures['connect']! >= 2, 'a closed port')
  const unavailable = await closedLoop(target(port), { connections: 2, durationMs: 150 })
  t.equal(unavailable.errors, unavailable.statuses['503'])
  const silent = createTcpServer(socket => socket.on('error', () => undefined))
  await new Promise<void>(resolve => silent.listen(0, '127.0.0.1', resolve))
  t.teardown(() => silent.close())
  const timedOut = await closedLoop(target((silent.address() as { port: number }).port, { timeoutMs: 100 }), {
    connections: 1,
    durationMs: 150,
  })
  t.ok(timedOut.failures['timeout']! >= 1, 'silence')
})

t.test('throughput covers the time in which the responses arrived', async t => {
  let queue = Promise.resolve()
  const port = await serve(t, (_incoming, outgoing) => {
    queue = queue.then(() => delay(25)).then(() => void outgoing.end())
  })
  const report = await load(port, '--rate 200 --duration 100ms')
  t.equal(report.answered, 20)
  t.ok(report.requestsPerSecond < 44, `${report.requestsPerSecond} a second from a server that can answer 40`)
})

t.test('a request without a response counts in the latency, but the wait for it does not lower the throughput', async t => {
  const port = await serve(t, () => undefined)
  const closed = await load(port, '-c 2 -z 50ms --timeout 200ms')
  t.strictSame(closed.failures, { timeout: 2 })
  t.ok(closed.latencyMs.p50 >= 200, `closed loop: p50 ${closed.latencyMs.p50} ms`)
  t.equal(closed.seconds.toFixed(3), '0.050', 'the run is as long as its sending')
  const open = await load(port, '-c 1 -n 5 --rate 100 --timeout 200ms')
  t.match(open, { requests: 5, errors: 5, answered: 0, failures: { unanswered: Number } }, 'requests that were never sent count, too')
  t.ok(open.latencyMs.p50 >= 200, `open loop: p50 ${open.latencyMs.p50} ms`)
})

t.test('an open loop opens the connections that its rate needs, or says that requests had to wait', async t => {
  const held: ServerResponse[] = []
  const port = await serve(t, (_incoming, outgoing) => {
    if (held.push(outgoing) >= 40) for (const each of held) each.end()
  })
  t.match(await load(port, '--rate 400 -n 40'), { answered: 40, queued: 0 }, 'all 40 were in flight at once')
  const { stdout } = await isthmus([
    'load',
    `http://127.0.0.1:${await serve(t, () => undefined)}/`,
    ...'-q 1000 -n 3 -c 1 -t 200ms'.split(' '),
  ])
  t.match(stdout, /^queued +[12] waited .* raise --connections$/m)
})

t.test('the number of requests is exact', async t => {
  const port = await serve(t, (_incoming, outgoing) => outgoing.end('12345'))
  const counts = {
    '-n 10 -c 3': 10,
    '-n 2': 2,
    '--rate 3 --duration 1s': 3,
    '-q 1 -z 100ms': 1,
    '-q 100 -n 7 --pacing constant': 7,
    '-q 100 -n 99 -z 50ms': 5,
  }
  for (const [flags, count] of Object.entries(counts))
    t.match(await load(port, flags), { requests: count, statuses: { 200: count }, bytes: 5 * count }, flags)
})

t.test('the warm-up opens the connections, and is not in the report', async t => {
  const clients: (number | undefined)[] = []
  const port = await serve(t, ({ socket }, outgoing) => outgoing.writeHead(clients.push(socket.remotePort) === 1 ? 503 : 200).end())
  t.match(await load(port, '--warm-up 100ms -n 5 -c 1'), { requests: 5, errors: 0 })
  t.ok(clients.length > 5, 'the server got further requests')
  t.equal(new Set(clients).size, 1, 'all used one connection')
})

t.test('the flags of curl and oha shape the request', async t => {
  let seen = ''
  const port = await serve(t, (incoming, outgoing) => {
    const { method, headers } = incoming
    void textOf(incoming).then(body => {
      seen = [method, headers['content-length'], headers['content-type'], headers.authorization, body].filter(Boolean).join(' ')
      outgoing.end()
    })
  })
  const file = `${t.testdir({ body: 'ä\n' })}/body`
  const cases: [string[], string][] = [
    [['-d', '{"a":1}', '-T', 'application/json'], 'POST 7 application/json {"a":1}'],
    [['-XPUT', '--data-binary', `@${file}`, '-H', 'Content-Type: text/plain'], 'PUT 3 text/plain ä\n'],
    [['-m', 'patch', '-D', file, '-H', 'content-length: 3'], 'PATCH 3 ä\n'],
    [['-d', '@-'], 'POST 5 piped'],
    [['-X', 'POST'], 'POST 0'],
    [['-sI'], 'HEAD'],
    [['-sX', 'DELETE'], 'DELETE'],
    [['-u', 'a:b'], 'GET Basic YTpi'],
  ]
  for (const [flags, expected] of cases) {
    const { code } = await isthmus(['load', `http://127.0.0.1:${port}/`, '-n1', ...flags], { stdin: 'piped' })
    t.strictSame([code, seen], [0, expected], flags.join(' '))
  }
  await isthmus(['load', `http://a:%62@127.0.0.1:${port}/`, '-n1'])
  t.equal(seen, 'GET Basic YTpi', 'credentials in the URL')
})

t.test('a gRPC status in the head or the trailers of HTTP/1.1 decides the outcome', async t => {
  let served = 0
  const port = await serve(t, (_incoming, outgoing) => {
    if (++served === 1) outgoing.setHeader('grpc-status', '7')
    else outgoing.addTrailers({ 'grpc-status': served === 2 ? '14' : '0' })
    outgoing.write('abc')
    outgoing.end()
  })
  const statuses = { 'grpc-PermissionDenied': 1, 'grpc-Unavailable': 1, 'grpc-OK': 2 }
  t.match(await load(port, '-n 4 -c 1'), { errors: 2, statuses, bytes: 12 })
})

t.test('the report shows the histogram and the byte rates', async t => {
  const recorder = new Recorder()
  for (const ms of [0.7, 0.8, 1, 1, 7]) recorder.record({ outcome: 200, reason: '', bodyBytes: 1000 }, 0, ms)
  const text = reportText(recorder.report({ mode: 'closed', connections: 1, seconds: 2 }), 100)
  t.match(text, /^bodies +received 2.5 kB\/s, sent 250 B\/s$/m)
  t.match(text, /max 7.00 ms\n +<= 1 ms +4 #{40}\n +<= 2 ms +0\n +<= 5 ms +0\n +<= 10 ms +1 #{10}$/)
  recorder.record({ outcome: 413, reason: '', bodyBytes: 0 }, 0, 1)
  t.notMatch(reportText(recorder.report({ mode: 'closed', connections: 1, seconds: 2 }), 100), /sent/, 'a refused body may be unsent')
})

t.test('a lack of file descriptors is not blamed on the server', async t => {
  const url = `http://127.0.0.1:${await serve(t, (_incoming, outgoing) => outgoing.end())}/`
  const running = start('sh', ['-c', 'ulimit -n 100 && exec "$@"', 'sh', process.execPath, cliPath, 'load', url, '-c200', '-n200'])
  await once(running.child, 'close')
  t.match(running.log(), /EMFILE.*Lower --connections, or raise "ulimit -n"/s)
})

t.test('responses end where they should, however they are cut', t => {
  const responses: [string, number][] = [
    ['HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello', 200],
    ['HTTP/1.1 204 No Content\r\n\r\n', 204],
    ['HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\na;x=y\r\n0123456789\r\n0\r\nt: v\r\n\r\n', 200],
    ['HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 Created\r\nContent-Length: 0\r\n\r\n', 201],
  ]
  for (const [text, status] of responses) {
    for (let cut = 1; cut <= text.length; cut++) {
      const reader = new ResponseReader('GET')
      const outcomes = []
      for (let at = 0; at < text.length; at += cut) outcomes.push(reader.push(Buffer.from(text.slice(at, at + cut))))
      const ends = outcomes.filter(each => each !== undefined)
      t.match(ends, [{ status }], `cut every ${cut}: ${JSON.stringify(text.slice(0, 30))}`)
    }
  }
  t.end()
})

t.test('what is no response is refused', t => {
  for (const text of [
    'SSH-2.0-x\r\n\r\n',
    'HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n',
    'HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\nab',
    'HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nxyz\r\n',
    `HTTP/1.1 200 OK\r\n${'x'.repeat(70_000)}`,
  ])
    t.type(new ResponseReader('GET').push(Buffer.from(text)), 'string', JSON.stringify(text.slice(0, 60)))
  t.end()
})

t.test('the body of an error response is available, however it is framed and cut', t => {
  const framings = [
    'content-length: 9\r\n\r\nno access',
    'transfer-encoding: chunked\r\n\r\n3\r\nno \r\n6\r\naccess\r\n0\r\n\r\n',
    '\r\nno access',
  ]
  for (const text of framings.map(rest => `HTTP/1.1 403 Forbidden\r\n${rest}`)) {
    const bodies = new Set<string>()
    for (let cut = 1; cut <= text.length; cut++) {
      const reader = new ResponseReader('GET')
      reader.push(Buffer.from('HTTP/1.1 500 Earlier\r\ncontent-length: 1\r\n\r\nx'))
      for (let at = 0; at < text.length; at += cut) reader.push(Buffer.from(text.slice(at, at + cut)))
      bodies.add(reader.errorBody)
    }
    t.strictSame([...bodies], ['no access'], JSON.stringify(text))
  }
  t.end()
})

t.test('percentiles stay right beyond the number of stored samples', async t => {
  const samples = new Samples()
  for (let i = 1; i <= 10_000_000; i++) samples.add(i)
  const { mean, p50, max } = samples.latency()
  t.strictSame([mean, Math.round(p50 / 100_000), max], [5_000_000.5, 50, 10_000_000])
})

t.test('the command names a mistake', async t => {
  const [closed] = (await freePorts(1)) as [number]
  const url = `http://127.0.0.1:${closed}/`
  const cases: [string[], RegExp][] = [
    [[], /Name one target/],
    [['api@west', '--url', url], /Name one target/],
    [['--url', 'nonsense'], /is not a URL/],
    [['localhost:9191'], /is not a URL/],
    [['https://127.0.0.1/'], /write http:\/\//],
    [[url], /Nothing answers at 127\.0\.0\.1:\d+ \(ECONNREFUSED\)/],
    [[url, '--as', 'web'], /--as needs SERVICE@PEER/],
    [[url, '-d', '10s'], /-d is the request body. For a duration, write -z 10s/],
    [[url, '-d', 'a', '--body-bytes', '1'], /--body <text>' cannot be used with option '--body-bytes/],
    [[url, '-D', 'no-such.json'], /Cannot read the body from no-such.json: ENOENT/],
    [[url, '-d', 'a=1', '--data', 'b=2'], /give the body once/],
    [[url, '-d', 'hello', '-H', 'Content-Length: 3'], /says 3, but the body has 5 bytes/],
    [[url, '-d', 'hello', '-H', 'Transfer-Encoding: chunked'], /Remove the header Transfer-Encoding/],
    [[url, '--grpc'], /add \/PACKAGE.SERVICE\/METHOD/],
    [[url, '--http2', '-H', 'Connection: close'], /does not allow the header Connection/],
    [[url, '--http2', '-c', '10000', '-p', '1000'], /exceed 100000 requests/],
    [[url, '--http2', '-X', 'CONNECT'], /CONNECT is not supported/],
    [[url, '-u', 'ms'], /write name:password/],
    [[url, '-sS'], /unknown option '--sS'/],
    [[url, '-p', '2'], /--streams needs --http2/],
    [[url, '--pacing', 'constant'], /--pacing needs a rate/],
    [[url, '--rate', 'fast'], /--rate.*write a number/],
    [[url, '--duration', '0s'], /--duration.*above 0/],
    [[url, '--header', 'a: b\r\nc: d'], /write 'name: value'/],
  ]
  for (const [args, stderr] of cases) t.match(await isthmus(['load', ...args]), { code: 1, stderr }, args.join(' '))
})

t.test('one failed request fails the command, with its reason', async t => {
  let served = 0
  const port = await serve(t, (_incoming, outgoing) => outgoing.writeHead(++served === 1 ? 403 : 200).end('not\n\x1b[2Jallowed'))
  const { code, stdout, stderr } = await isthmus(['load', `http://127.0.0.1:${port}/`, '--duration', '200ms', '--connections', '2'])
  t.equal(code, 1)
  t.match(stdout, /^statuses .*403: 1\nlatency .*p50 .*p99\.9 /m)
  t.match(stderr, /^1 of \d+ requests failed \(403: 1\)\. The first reason, for 403: not \S+\[2Jallowed$/m)
  t.notMatch(stderr, '\x1b', 'the app cannot control the terminal')
})

t.test('the bundled program sends at a rate, shows progress, and reports after Ctrl-C', async t => {
  const seen = new Set<string>()
  const port = await serve(t, ({ method, headers, rawHeaders }, outgoing) => {
    seen.add(`${method} ${headers['content-length']} ${rawHeaders.filter(each => /^host$/i.test(each)).length} ${headers.host}`)
    outgoing.end('ok')
  })
  const flags = ['--rate', '100', '--duration', '1h', '--body-bytes', '100', '--header', 'Host: shop', '--json']
  const running = start(process.execPath, [cliPath, 'load', '--url', `http://127.0.0.1:${port}/`, ...flags])
  t.teardown(() => running.stop('SIGKILL'))
  await until('progress is shown', async () => /^\d+ s: [1-9]\d* requests .*, 0 failed$/m.test(running.log()))
  running.child.kill('SIGINT')
  const [code] = await once(running.child, 'close')
  t.equal(code, 130)
  t.match(JSON.parse(/^{.*/m.exec(running.log())![0]), { mode: 'open', rate: 100, errors: 0 })
  t.strictSame([...seen], ['POST 100 1 shop'])
})
