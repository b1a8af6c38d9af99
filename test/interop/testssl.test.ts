/**
 * testssl.sh looks at the HTTPS listener and the gRPC listener of an agent and finds nothing of severity MEDIUM or worse. With ISTHMUS_DEEP=1 it makes
 * all of its checks, which take minutes; otherwise those of versions, the order of suites, and renegotiation.
 */
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { loudly } from '../support/go-program.ts'
import { Mint } from '../support/mint.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const run = promisify(execFile)
const deep = process.env['ISTHMUS_DEEP'] === '1'

interface Finding {
  id: string
  severity: string
  finding: string
}

/** FATAL stands for a scan that ended. WARN, for a check without a result, also comes of a busy machine. */
const bad = new Set(['MEDIUM', 'HIGH', 'CRITICAL', 'FATAL'])
/** The CA is the cluster's own, its certificates last 72 hours, and nobody has to revoke them. Peers know the certificate of gRPC by their token. */
const ofOwnCa = new Set(['cert_trust', 'cert_chain_of_trust', 'cert_revocation', 'cert_expirationStatus', 'cert_notAfter'])

/** The name of the program: Debian's, or that of its makers. */
async function testssl(): Promise<string | undefined> {
  for (const program of ['testssl', 'testssl.sh']) {
    const found = await run(program, ['--version']).catch((error: NodeJS.ErrnoException) => error)
    if (!(found instanceof Error) || found.code !== 'ENOENT') return program
  }
  return undefined
}

const program = await testssl()
const skip = loudly(program === undefined ? 'there is no testssl (apt-get install testssl.sh): no TLS listener was scanned' : undefined)
t.setTimeout(deep ? 1_500_000 : 300_000)

t.test('testssl.sh finds no weakness in the TLS listeners of an agent', { skip }, async t => {
  const home = temporaryDirectory('testssl')
  const start = async (tls: object) => {
    const flags = { secure: true, bind_addr: '127.0.0.1', ports: { https: 0, dns: -1, grpc: -1, grpc_tls: 0 }, tls }
    const agent = await startAgent({ dev: true, flags, env: { HOME: home } }, { logger: silentLogger() })
    t.teardown(() => agent.close())
    return { https: Number(new URL(agent.httpsUrl!).port), grpc: agent.grpcTlsPort! }
  }

  const scan = async (name: string, port: number): Promise<Map<string, Finding>> => {
    const file = join(home, `${name}.json`)
    const checks = deep ? [] : ['--protocols', '--server-preference', '--renegotiation']
    const output = ['--quiet', '--color', '0', '--warnings', 'off', '--jsonfile', file]
    // Its exit status is the number of findings. It must ask no name server.
    await run(program!, ['--nodns', 'none', ...output, ...checks, `127.0.0.1:${port}`], { cwd: home, maxBuffer: 1 << 26 }).catch(() => {})
    const findings = JSON.parse(readFileSync(file, 'utf8')) as Finding[]
    return new Map(findings.map(each => [each.id, each]))
  }
  const listeners = Object.entries(await start({}))
  if (deep) {
    const mint = new Mint()
    const ca = await mint.root('files')
    const { certPath, keyPath } = await mint.leaf(ca, { san: 'DNS:localhost,IP:127.0.0.1' })
    const files = { ca_file: ca.certPath, cert_file: certPath, key_file: keyPath }
    listeners.push(['https with client certificates', (await start({ defaults: { ...files, verify_incoming: true } })).https])
  }
  const scans = await Promise.all(listeners.map(async ([name, port]) => ({ name, found: await scan(name, port) })))
  for (const { name, found } of scans) {
    const weak = [...found.values()].filter(({ id, severity }) => bad.has(severity) && !ofOwnCa.has(id))
    t.same(weak, [], name)
    // The scan has reached the listener.
    const versions = ['SSLv3', 'TLS1', 'TLS1_1', 'TLS1_2', 'TLS1_3'].map(id => found.get(id)?.finding.replace(/^offered.*/, 'offered'))
    t.same(versions, ['not offered', 'not offered', 'not offered', 'offered', 'offered'], name)
    t.match(found.get('secure_client_renego')?.finding, /^not vulnerable/, name)
    t.comment(`${name}: ${found.size} findings`)
  }
})
