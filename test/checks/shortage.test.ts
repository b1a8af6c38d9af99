/** An agent that cannot open a descriptor learns nothing about its services, so their checks keep their status. */
import { execFileSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { Agent, createServer } from 'node:http'
import { createServer as createHttp2Server, type ServerHttp2Stream } from 'node:http2'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { shortageOf } from '../../src/checks/resource-shortage.ts'
import { needsProgram } from '../support/needs.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'

const skip = needsProgram('prlimit')

void t.test('every kind of check', { skip }, async t => {
  const app = createServer((_, response) => response.end()).listen(0, '127.0.0.1')
  const grpc = createHttp2Server().listen(0, '127.0.0.1')
  grpc.on('stream', (stream: ServerHttp2Stream) => {
    stream.on('error', () => {}).respond({ ':status': 200, 'grpc-status': '0' })
    stream.end(Buffer.from([0, 0, 0, 0, 2, 8, 1]))
  })
  const udp = createSocket('udp4').bind(0, '127.0.0.1')
  udp.on('message', (_, from) => udp.send('', from.port, from.address))
  await Promise.all([app, grpc, udp].map(each => once(each, 'listening')))
  const [port, grpcPort, udpPort] = [app, grpc, udp].map(each => (each.address() as AddressInfo).port)
  const polled = {
    tcp: { tcp: `127.0.0.1:${port}` },
    http: { http: `http://127.0.0.1:${port}/` },
    named: { http: `http://localhost:${port}/` },
    udp: { udp: `127.0.0.1:${udpPort}` },
    h2ping: { h2ping: `127.0.0.1:${grpcPort}`, h2ping_use_tls: false },
    grpc: { grpc: `127.0.0.1:${grpcPort}` },
    script: { args: ['true'] },
  }
  const checks = Object.entries(polled).map(([name, check]) => ({ name, interval: '1s', timeout: '60s', ...check }))
  const cluster = await ClusterProcess.startInsecure('dc1', { enable_local_script_checks: true, checks })
  // The only connection that the agent still serves.
  const agent = new Agent({ keepAlive: true, maxSockets: 1 })
  t.teardown(async () => {
    agent.destroy()
    await cluster.stop()
    for (const each of [app, grpc, udp]) each.close()
  })
  const read = async () =>
    Object.values((await call(cluster.ports.http, '/v1/agent/checks', { agent })).json as Record<string, Record<string, string>>)
  const failing = async () => (await read()).filter(each => each['Status'] !== 'passing').map(each => `${each['Name']}: ${each['Output']}`)
  const prlimit = (...args: string[]) => execFileSync('prlimit', ['--pid', String(cluster.agent.child.pid), ...args]).toString()
  await until('all pass', async () => (await failing()).length === 0)

  const usual = prlimit('--nofile', '--output', 'SOFT', '--noheadings').trim()
  prlimit('--nofile=3:')
  const body = { Name: 'ttl', TTL: '1s', Status: 'passing' }
  await call(cluster.ports.http, '/v1/agent/check/register', { method: 'PUT', body, agent })
  // Longer than the resolver caches an address.
  const endMs = performance.now() + 6500
  await until('each has tried', async () => {
    const hasTried = (await read()).every(each => each['Status'] !== 'passing' || each['Output']!.includes('(EMFILE)'))
    return hasTried && performance.now() > endMs
  })
  t.same(await failing(), [], 'no check fails')
  t.equal(cluster.agent.log().match(/could not run.*LimitNOFILE/g)?.length, 1, 'the log names the cause and the remedy once')

  prlimit(`--nofile=${usual}:`)
  await until('the TTL expires', async () => (await failing()).includes('ttl: TTL expired'))
  await until('the checks run again', async () => (await read()).every(each => !each['Output']!.includes('EMFILE')))
  t.equal((await cluster.api('GET', '/v1/agent/self')).status, 200, 'the agent accepts connections again')
})

void t.test('other shortages', async t => {
  const error = (code: string, syscall: string, address?: string) => Object.assign(new Error(code), { code, syscall, address })
  t.equal(shortageOf(error('EAGAIN', 'spawn true')), 'EAGAIN', 'no process')
  t.equal(shortageOf(new AggregateError([error('ENOBUFS', 'connect')])), 'ENOBUFS', 'no buffer for one of several addresses')
  t.equal(shortageOf(error('EADDRNOTAVAIL', 'connect', '127.0.0.1')), 'EADDRNOTAVAIL', 'no local port')
  t.equal(shortageOf(error('EADDRNOTAVAIL', 'connect', '::1')), undefined, 'a host without IPv6 has no shortage')
  t.equal(shortageOf(error('ENOTFOUND', 'getaddrinfo')), undefined, 'nor has one that cannot find a name')
})
