/** Hosts that join by `ca_file` see the certificate of `tls.internal_rpc`, which operators of Consul have on their servers already. */
import t from 'tap'
import { startAgent } from '../../../src/index.ts'
import { freePorts } from '../../support/free-ports.ts'
import { Mint } from '../../support/mint.ts'

const secret = '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a'

t.test('a host joins a server that has one certificate for agents and another one for HTTPS', async t => {
  const mint = new Mint()
  const [agents, browsers] = [await mint.root('agents'), await mint.root('browsers')]
  const ofServer = await mint.leaf(agents, { san: 'DNS:server.dc1.consul' })
  const ofHttps = await mint.leaf(browsers, { san: 'DNS:localhost' })
  const [port] = (await freePorts(1)) as [number]
  const ports = { http: 0, dns: -1, grpc: -1, grpc_tls: -1 }
  const start = async (settings: object) => {
    const agent = await startAgent({ dev: true, env: {}, settings: { log_level: 'err', ports, ...settings } })
    t.teardown(() => agent.close())
    return agent
  }
  await start({
    node_name: 'srv',
    ports: { ...ports, https: 0, server: port },
    acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: secret } },
    tls: {
      https: { cert_file: ofHttps.certPath, key_file: ofHttps.keyPath },
      internal_rpc: { cert_file: ofServer.certPath, key_file: ofServer.keyPath },
    },
  })
  const client = await start({
    node_name: 'app',
    server: false,
    retry_join: [`127.0.0.1:${port}`],
    acl: { tokens: { agent: secret } },
    tls: { internal_rpc: { ca_file: agents.certPath } },
  })
  const answer = await fetch(`${client.httpUrl}/v1/catalog/nodes`, { headers: { 'X-Consul-Token': secret } })
  t.same(((await answer.json()) as { Node: string }[]).map(each => each.Node).sort(), ['app', 'srv'])
})
