// The log of an agent is open as long as its parts are: they log while they start and while they are closed.
import { readdirSync, readFileSync, readlinkSync } from 'node:fs'
import { createServer, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { needsProc } from '../../../support/needs.ts'

const skip = needsProc()

function isOpen(path: string): boolean {
  return readdirSync('/proc/self/fd').some(fd => {
    try {
      return readlinkSync(join('/proc/self/fd', fd)) === path
    } catch {
      return false // The one that lists them.
    }
  })
}

t.test('an agent closes its log file when it was closed, and when it cannot start', { skip }, async t => {
  const log = join(t.testdir(), 'agent.log')
  const start = (http: number) =>
    startAgent({ dev: true, env: {}, flags: { bind_addr: '127.0.0.1', log_file: log, ports: { http, dns: -1, grpc: -1, grpc_tls: 0 } } })
  const agent = await start(0)
  t.equal(isOpen(log), true)
  await agent.close()
  t.equal(isOpen(log), false)
  t.match(readFileSync(log, 'utf8'), /"msg":"agent is up"/)

  const taken = createServer().listen(0, '127.0.0.1')
  await new Promise(resolve => taken.once('listening', resolve))
  await t.rejects(start((taken.address() as AddressInfo).port), /in use/i)
  t.equal(isOpen(log), false)
  taken.close()
})
