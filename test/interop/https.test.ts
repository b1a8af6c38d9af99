/** Clients of Consul over HTTPS, with a client certificate and a token: files that `isthmus tls` made, and an agent with `secure = true`. */
import { execFile } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import Consul from 'consul'
import t, { type Test } from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { loudly } from '../support/go-program.ts'
import { cliPath } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const run = promisify(execFile)
const home = temporaryDirectory('https')
for (const args of [
  ['ca', 'create'],
  ['cert', 'create', '--server'],
  ['cert', 'create', '--cli'],
])
  await run(process.execPath, [cliPath, 'tls', ...args], { cwd: home })
const [ca, cert, key, clientCert, clientKey] = [
  'consul-agent-ca',
  'dc1-server-consul-0',
  'dc1-server-consul-0-key',
  'dc1-cli-consul-0',
  'dc1-cli-consul-0-key',
].map(name => join(home, `${name}.pem`)) as [string, string, string, string, string]

async function startSecure(t: Test): Promise<{ port: number; token: string }> {
  const token = '6d0c9f9e-6ad1-4a7c-8a38-3fd20d3fd3e0'
  const flags = {
    secure: true,
    node_name: 'alpha',
    bind_addr: '127.0.0.1',
    ports: { https: 0, dns: -1, grpc: -1, grpc_tls: 0 },
    acl: { tokens: { initial_management: token } },
    tls: { defaults: { ca_file: ca, cert_file: cert, key_file: key, verify_incoming: true } },
  }
  const agent = await startAgent({ dev: true, flags, env: { HOME: home } }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  return { port: Number(new URL(agent.httpsUrl!).port), token }
}

/** A Python that has py-consul: `.ci/run` makes one; PYTHON_BIN names another. */
const python = process.env['PYTHON_BIN'] ?? resolve('.build', 'python', 'bin', 'python')
const noPython = existsSync(python) ? undefined : `there is no ${python}: nothing was tested with the Python client`

t.test('the Python client registers and locks with its token, and writes nothing without', { skip: loudly(noPython) }, async t => {
  const { port, token } = await startSecure(t)
  const args = [join('test', 'interop', 'https_client.py'), 'localhost', String(port), ca, clientCert, clientKey, token]
  const { stdout, stderr } = await run(python, args, { timeout: 60_000 }).catch((error: { stdout: string; stderr: string }) => error)
  t.same(stdout.trim(), 'ok', 'the client reports success')
  t.same(stderr.trim(), '', 'the client prints no error')
})

t.test('the npm client writes with its token, and reads nothing without', async t => {
  const { port, token } = await startSecure(t)
  const files = { ca: readFileSync(ca), cert: readFileSync(clientCert), key: readFileSync(clientKey) }
  const client = (more: object) => new Consul({ host: 'localhost', port, secure: true, ...files, ...more })
  const consul = client({ defaults: { token } })
  t.equal(await consul.kv.set('a', 'b'), true)
  t.match(await consul.kv.get('a'), { Value: 'b' })
  await t.rejects(client({}).kv.get('a'), /forbidden|Permission denied/i)
  await t.rejects(client({ defaults: { token }, cert: undefined, key: undefined }).kv.get('a'), /forbidden|verifies its clients/i)
  await t.rejects(client({ defaults: { token }, ca: undefined }).kv.get('a'), /certificate/)
})
