// The rules of a captured network namespace can leave only a stated metrics port open.
import t from 'tap'
import { startDefaultAgent } from '../support/scenes/default-agent.ts'
import { isthmus } from './harness.ts'

t.test('redirect-traffic warns of a free metrics port, until the sidecar has a stated one', async t => {
  const server = await startDefaultAgent(t, 'server')
  await server.api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 80, Connect: { SidecarService: {} } })
  const rulesWith = async (address: string) => {
    await server.run(
      'config write -',
      `Kind = "proxy-defaults", Name = "global", Mode = "transparent", Config { envoy_prometheus_bind_addr = "${address}" }`,
    )
    return isthmus('connect redirect-traffic --print --proxy-id web-sidecar-proxy --proxy-uid 1234'.split(' '), { env: server.env })
  }
  t.match(await rulesWith('0.0.0.0:0'), { code: 0, stderr: /close a free metrics port: state a port/ }, 'port 0 gets a warning')
  const stated = await rulesWith('0.0.0.0:9102')
  t.equal(stated.stderr, '', 'a stated port gets none')
  t.match(stated.stdout, '9102', 'the rules leave it open')
})
