// All partitions share one CA, which clients also trust for the servers. So a team must get no certificate with the name of a server.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { connect } from 'node:tls'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { ClusterProcess, until } from '../../support/processes.ts'

async function namesAt(port: number): Promise<string> {
  const socket = connect({ host: '127.0.0.1', port, servername: 'shop.example.com', rejectUnauthorized: false })
  await once(socket, 'secureConnect')
  const names = socket.getPeerCertificate().subjectaltname!
  socket.destroy()
  return names
}

const encrypt = randomBytes(32).toString('base64')

for (const node_name of ['control', 'control.example.com'])
  t.test(`neither a node nor an ingress gateway of a partition is certified as ${node_name}`, async t => {
    const [https, Port, ready] = (await freePorts(3)) as [number, number, number]
    const server = await ClusterProcess.startInsecure('dc1', { server: true, encrypt, node_name })
    t.teardown(() => server.stop())
    await server.api('PUT', '/v1/partition', { Name: 'team' })
    const joining = { server: false, encrypt, partition: 'team', bind_addr: '127.0.0.2', retry_join: [`127.0.0.1:${server.ports.server}`] }
    const host = await ClusterProcess.startInsecure('dc1', { ...joining, node_name: 'control' }, { https })
    t.teardown(() => host.stop())
    t.equal((await namesAt(https)).includes('DNS:control'), node_name !== 'control', 'a node gets its name unless a server has it')
    if (node_name === 'control') return
    await host.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'shop', Protocol: 'http' })
    const Services = [{ Name: 'shop', Hosts: ['shop.example.com', node_name, '*.example.com'] }]
    const entry = { Kind: 'ingress-gateway', Name: 'entry', TLS: { Enabled: true }, Listeners: [{ Port, Protocol: 'http', Services }] }
    t.match(
      JSON.stringify((await host.api('PUT', '/v1/config', entry)).headers),
      /for any partition/,
      'the write says whom the CA certifies',
    )
    await host.proxy('entry', 'gateway', '--kind', 'ingress', '--name', 'entry', '--address', `127.0.0.1:${ready}`)
    const names = await until('the gateway has its certificate', () => namesAt(Port))
    t.same(names.match(/[\w*]+\.example\.com/g), ['shop.example.com'], 'the gateway gets only the other host')
  })
