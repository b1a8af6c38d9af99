// Known attacks of request smuggling and response splitting, through a real pair of sidecars in front of node:http, nginx and HAProxy. The server receives
// exactly the authorized request, or nothing. After each attack, another client that shares connections with the attacker gets the response to its own request.
import t from 'tap'
import { attacks } from '../../proxy/http1/smuggling-requests.ts'
import { Caller, liar, under, underLies } from '../../proxy/http1/smuggling-runs.ts'
import { startBackends, type Backend } from '../../support/backends.ts'

t.test('smuggling', { timeout: 300_000 }, async t => {
  const backends = await startBackends({ liar })
  t.teardown(() => backends.close())
  for (const name of backends.missing) t.comment(`${name} is not installed: nothing is known of how it reads what we forward`)
  for (const name of backends.missing)
    await t.test(`requests through a pair of sidecars in front of ${name}`, { skip: `${name} is not installed` }, () => {})

  for (const backend of backends.all.filter(({ name }) => name !== 'liar')) {
    await t.test(`requests through a pair of sidecars in front of ${backend.name}`, async t => {
      await under(t, backends, backend, { open: () => Caller.plain(backend.port), send: (caller, text) => caller.say(text) })
      t.ok(backend.tap.connections < attacks.length, `attacks and canaries shared ${backend.tap.connections} connections`)
    })
  }

  await t.test('requests of a peer that dials the sidecar of the app itself, with heads in two pieces', async t => {
    const [node] = backends.all as [Backend]
    const send = (caller: Caller, text: string): void => {
      const half = Math.floor(Math.max(text.indexOf('\r\n\r\n'), 2) / 2)
      caller.say(text.slice(0, half))
      setTimeout(() => caller.say(text.slice(half)), 2)
    }
    await under(t, backends, node, { open: () => Caller.peer(node.inboundPort, backends.leaf), send })
  })

  await t.test('answers of an app through a pair of sidecars', async t => {
    const backend = backends.all.find(({ name }) => name === 'liar')!
    await underLies(t, backend, () => Caller.plain(backend.port))
  })
})
