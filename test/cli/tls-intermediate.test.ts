// An intermediate certificate as the only CA that agent and commands are given: it is trusted without its root.
import t from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { Mint } from '../support/mint.ts'
import { isthmus } from './harness.ts'

void t.test('an intermediate CA vouches for the agent and for its clients', async t => {
  const mint = new Mint()
  const root = await mint.root('a.consul')
  const intermediate = await mint.leaf(root, { san: 'DNS:int.example', ca: true })
  const san = 'IP:127.0.0.1,DNS:localhost'
  const server = await mint.leaf(intermediate, { san })
  const client = await mint.leaf(intermediate, { san })
  const stranger = await mint.leaf(await mint.root('b.consul'), { san })
  const https = { ca_file: intermediate.certPath, cert_file: server.certPath, key_file: server.keyPath, verify_incoming: true }
  const flags = { bind_addr: '127.0.0.1', ports: { http: -1, https: 0, dns: -1, grpc: -1, grpc_tls: 0 }, tls: { https } }
  const agent = await startAgent({ dev: true, flags, env: {} }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const list = ({ certPath, keyPath }: typeof client, ca: typeof client) =>
    isthmus(['peering', 'list', `-http-addr=${agent.httpsUrl}`, `-client-cert=${certPath}`, `-client-key=${keyPath}`], {
      env: { CONSUL_CACERT: ca.certPath },
    })
  const works = { code: 0, stdout: 'There are no peering connections.\n', stderr: '' }
  t.same(await list(client, intermediate), works)
  const byName = `-http-addr=${agent.httpsUrl!.replace('127.0.0.1', 'localhost')}`
  const pair = [`-client-cert=${client.certPath}`, `-client-key=${client.keyPath}`, `-ca-file=${intermediate.certPath}`]
  t.same(await isthmus(['peering', 'list', byName, ...pair]), works, 'by name, too')
  await agent.reload()
  t.same(await list(client, intermediate), works, 'and after a reload')
  t.match(await list(stranger, intermediate), { code: 1, stderr: /the certificate of this one was refused/ })
  t.match(await list(client, stranger), { code: 1, stderr: /signed by another CA than that in/ })
})
