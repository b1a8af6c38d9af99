/** A client agent that listens beyond loopback refuses other hosts while nothing else keeps them out. */
import { createServer, type AddressInfo } from 'node:net'
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { ask } from '../../../support/golden-http.ts'

t.test('other hosts are refused with the reason, and this host is not', async t => {
  let reason: string | undefined = 'ACLs are off'
  const agent = await agentWithHttp({ http: { closedToOthers: () => reason } })
  t.teardown(() => agent.close())
  // Stands for a listener on another address than loopback.
  const listener = createServer(socket => agent.server.serve(socket, { kind: 'tcp', address: '10.0.0.7' }))
  await new Promise<void>(resolve => listener.listen(0, '127.0.0.1', resolve))
  t.teardown(() => listener.close())
  const elsewhere = `http://127.0.0.1:${(listener.address() as AddressInfo).port}`
  const get = async (url: string) => {
    const { status, body } = await ask(url, 'GET', '/v1/status/leader', {})
    return [status, status === 200 ? '' : body.toString()]
  }
  t.same(await get(elsewhere), [403, 'ACLs are off'], 'a request from another host is refused with the reason')
  t.same(await get(agent.url), [200, ''], 'a request from this host succeeds')
  reason = undefined
  t.same(await get(elsewhere), [200, ''])
})
