/** The HTTPS listener of a client agent has the certificate of its node, which the servers sign with the names by which it is reached. */
import { X509Certificate } from 'node:crypto'
import { request } from 'node:https'
import t from 'tap'
import { startAgent } from '../../../src/index.ts'
import { freePorts } from '../../support/free-ports.ts'
import { joinScene } from '../mesh/members/join-scene.ts'

const encrypt = Buffer.alloc(32, 7).toString('base64')

t.test('clients that trust the CA of the cluster reach the API of another host over HTTPS', async t => {
  const [port] = (await freePorts(1)) as [number]
  const ports = { http: 0, dns: -1, grpc: -1, grpc_tls: -1 }
  const start = async (settings: object) => {
    const agent = await startAgent({ dev: true, settings: { log_level: 'err', encrypt, ...settings } })
    t.teardown(() => agent.close())
    return agent
  }
  const server = await start({ node_name: 'srv', ports: { ...ports, server: port } })
  const client = await start({ node_name: 'app', server: false, retry_join: [`127.0.0.1:${port}`], ports: { ...ports, https: 0 } })
  const roots = (await (await fetch(`${server.httpUrl}/v1/connect/ca/roots`)).json()) as { Roots: { RootCert: string }[] }
  const names = await new Promise<string[]>((resolve, reject) => {
    const url = `${client.httpsUrl}/v1/catalog/nodes`
    const options = { ca: roots.Roots.map(each => each.RootCert), servername: 'app', agent: false }
    const outgoing = request(url, options, async incoming => {
      let text = ''
      for await (const chunk of incoming) text += String(chunk)
      resolve((JSON.parse(text) as { Node: string }[]).map(each => each.Node))
    })
    outgoing.on('error', reject).end()
  })
  t.same(names, ['app', 'srv'])
})

t.test('a node gets no certificate for a name that may be that of another host', async t => {
  const { joins } = await joinScene(t, { allowsAnyone: () => true })
  const namesOf = async (node: string) => {
    const { certPem } = await joins(node, { trustsAnyone: true })
    return (new X509Certificate(certPem).subjectAltName ?? '').split(', ').filter(each => !each.startsWith('URI:'))
  }
  const own = ['DNS:localhost', 'IP Address:127.0.0.1', 'IP Address:0:0:0:0:0:0:0:1']
  t.same(await namesOf('web-1'), [...own, 'DNS:web-1'])
  t.same(await namesOf('server.dc1.consul'), own)
})
