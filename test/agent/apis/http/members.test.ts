/** The ports that the API tells of this server: something must listen there. */
import { connect } from 'node:net'
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { ask } from '../../../support/golden-http.ts'

const agent = await agentWithHttp()
t.teardown(() => agent.close())
const read = async (path: string) => JSON.parse(String((await ask(agent.url, 'GET', path)).body)) as unknown

/** True when the port takes a connection. */
function isOpen(port: number): Promise<boolean> {
  return new Promise(resolve => {
    const socket = connect(port, '127.0.0.1', () => resolve(true))
    socket.on('error', () => resolve(false)).on('connect', () => socket.destroy())
  })
}

t.test('members and the leader are named by a port at which other machines reach them', async t => {
  interface Member {
    Port: number
    Tags: Record<string, string>
  }
  const [[lan], [wan], leader, peers] = (await Promise.all(
    ['/v1/agent/members', '/v1/agent/members?wan=1', '/v1/status/leader', '/v1/status/peers'].map(read),
  )) as [Member[], Member[], string, string[]]
  const told = [lan!.Port, wan!.Port, lan!.Tags['port'], lan!.Tags['wan_join_port'], leader.split(':')[1], peers[0]!.split(':')[1]]
  const [server] = (await read('/v1/catalog/service/consul')) as { ServicePort: number }[]
  t.same([...new Set([...told, server!.ServicePort].map(Number))], [agent.grpcTlsPort], 'every endpoint names the gRPC TLS port')
  t.equal(await isOpen(lan!.Port), true)
})

t.end()
