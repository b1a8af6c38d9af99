// An expired certificate is served with a warning, and the time that is left is a metric.
import { copyFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { createLogger } from '../../../../src/lib/log.ts'
import { Mint, type Minted } from '../../../support/mint.ts'

void t.test('an expired certificate is reported at the start and at a change', async t => {
  const mint = new Mint()
  const ca = await mint.root('a.consul')
  const expired = await mint.leaf(ca, { san: 'IP:127.0.0.1', days: 0 })
  const valid = await mint.leaf(ca, { san: 'IP:127.0.0.1', days: 3 })
  const directory = t.testdir()
  const [cert_file, key_file] = [join(directory, 'cert.pem'), join(directory, 'key.pem')]
  const use = ({ certPath, keyPath }: Minted) => {
    copyFileSync(certPath, cert_file)
    copyFileSync(keyPath, key_file)
  }
  const lines: string[] = []
  const logger = createLogger({ level: 'warn', stream: { write: (line: string) => void lines.push(line) } })
  const warnings = () => lines.splice(0).filter(each => each.includes('the certificate of the HTTPS listener is not valid now')).length
  const flags = {
    bind_addr: '127.0.0.1',
    ports: { http: 0, https: 0, dns: -1, grpc: -1, grpc_tls: 0 },
    tls: { https: { cert_file, key_file } },
  }
  use(expired)
  const agent = await startAgent({ dev: true, flags, env: {} }, { logger })
  t.teardown(() => agent.close())
  const left = async () => {
    const text = await (await fetch(`${agent.httpUrl}/v1/agent/metrics?format=prometheus`)).text()
    return Number(/^isthmus_agent_tls_cert_expiry_seconds\{component="agent"\} (\S+)$/m.exec(text)?.[1])
  }
  t.equal(warnings(), 1)
  t.ok((await left()) <= 0)
  use(valid)
  await agent.reload()
  t.equal(warnings(), 0)
  const seconds = await left()
  t.ok(seconds > 3 * 86_400 - 600 && seconds <= 3 * 86_400, String(seconds))
  use(expired)
  await agent.reload()
  t.equal(warnings(), 1)
})
