// A captured call to an address in the pod networks leaves in plaintext only if the control plane has said that it is outside the mesh.
import { once } from 'node:events'
import { createServer } from 'node:http'
import t from 'tap'
import { silentLogger } from '../../src/lib/log.ts'
import { names, outsideMesh } from '../../src/mesh/snapshot/snapshot.ts'
import { AgentStandIn } from '../support/agent-stand-in.ts'
import { Mint } from '../support/mint.ts'
import { eastDomain, sidecarSelf } from '../support/scenes/proxy-scene.ts'
import { startSidecar } from '../support/sidecars.ts'
import { asUser, enterNetwork, router, run } from './network.ts'

if (enterNetwork()) {
  const ports = { unanswered: 8080, outside: 8081, ofNoPod: 8082 }
  const reached: number[] = []
  for (const port of Object.values(ports)) {
    const server = createServer((_, response) => response.end('plaintext')).on('connection', () => reached.push(port))
    await once(server.listen(port, router.ipv4).unref(), 'listening')
  }
  const mint = new Mint()
  const root = await mint.root(eastDomain)
  const agent = new AgentStandIn(mint, root)
  await agent.start()
  const self = sidecarSelf('east', 'web', 'tcp', 9, { transparent: { outboundPort: 15_001, isPermissive: false } })
  agent.tell(self.proxyId, [
    ['self', self.proxyId, self],
    ['roots', names.localRoots, { trustDomain: eastDomain, peer: '', exportedPartition: '', pems: [root.certPem] }],
    ['intentions', 'web', { sources: [] }],
    ['captured', 'web', { addresses: [], podRanges: [{ networks: ['10.9.0'], ports: [ports.unanswered, ports.outside] }] }],
    ['name', `${router.ipv4}:${ports.outside}`, { refusal: { reason: outsideMesh, text: '' } }],
  ])
  const sidecar = await startSidecar({ proxyId: self.proxyId, agent: { url: agent.url }, logger: silentLogger() })
  t.teardown(() => sidecar.close())
  await sidecar.ready()
  const chain = 'add chain ip t c { type nat hook output priority -101; }'
  await run(['nft', `add table ip t; ${chain}; add rule ip t c meta skuid 1001 tcp dport 8080-8082 redirect to :15001`])

  const outages = { 'its agent reaches no server': async () => {}, 'its agent is down': () => agent.stop() }
  for (const [outage, begin] of Object.entries(outages)) {
    t.test(`while ${outage}, a sidecar resets a call to what may be a pod in the mesh`, async t => {
      await begin()
      for (const port of Object.values(ports)) await run([...asUser(1001), 'curl', '-s', '-m', '30', `http://${router.ipv4}:${port}/`])
      t.strictSame(reached.splice(0), [ports.outside, ports.ofNoPod], 'only addresses known to be outside the mesh get plaintext')
    })
  }
}
