// Services and nodes whose address is a name, as managed databases have: a client without EDNS, such as libc, must get an address.
import { decode, encode, type Answer } from 'dns-packet'
import t from 'tap'
import { dig } from './client.ts'
import { startScene } from './golden-catalog.ts'
import { startRecursor } from './recursor.ts'

/** As many aliases as `name` says, then one address; what does not fit into a plain datagram is cut, with the TC flag. */
function chainOf(query: Buffer): Buffer {
  const { id, questions } = decode(query)
  const question = questions![0]!
  const length = Number(question.name.split('.')[0])
  const names = [question.name, ...Array.from({ length }, (_, i) => `a${i}.example.org`)]
  const aliases = names.slice(1).map((data, i): Answer => ({ type: 'CNAME', name: names[i]!, ttl: 60, data }))
  const address: Answer[] = question.type === 'A' ? [{ type: 'A', name: names.at(-1)!, ttl: 60, data: '192.0.2.7' }] : []
  return encode({ type: 'response', id, flags: 0x0180, questions: [question], answers: [...aliases, ...address] })
}

const recursor = await startRecursor(chainOf, { plainUdpBytes: 512 })
const scene = await startScene('dc1', {
  recursors: [`127.0.0.1:${recursor.port}`],
  dns_config: { node_ttl: '1h', service_ttl: { db0: '1h', db2: '10s' } },
})
const { dns, catalog } = scene
t.teardown(async () => {
  await scene.close()
  await recursor.close()
})
for (const aliases of [0, 2, 40]) {
  await catalog.register({ node: `n${aliases}`, address: `${aliases}.example.com`, service: { service: `db${aliases}`, port: 3306 } })
}
await catalog.register({ node: 'plain', address: '10.0.0.4', service: { service: 'plain', port: 80 } })
await catalog.register({ node: 'named', address: 'plain.service.consul', service: { service: 'named', port: 80 } })

const typesOf = (answer: string[]) => answer.map(line => line.split(' ')[2]!).toSorted()

void t.test('aliases do not count against udp_answer_limit, so that the address at their end is in the answer', async t => {
  for (const name of ['db2.service.consul', 'n2.node.consul']) {
    const { answer, flags } = await dig(dns.port, name, 'A')
    t.same(
      [typesOf(answer), flags],
      [
        ['A', 'CNAME', 'CNAME', 'CNAME'],
        ['qr', 'aa', 'ra'],
      ],
      name,
    )
  }
  t.same(typesOf((await dig(dns.port, 'db0.service.consul', 'A')).answer), ['A', 'CNAME'])
})

void t.test('a chain that a datagram does not hold is fetched over TCP, and the client is told to do so too', async t => {
  const cut = await dig(dns.port, 'db40.service.consul', 'A')
  t.same(cut.flags, ['qr', 'aa', 'tc', 'ra'], 'the UDP response has the TC flag')
  t.same(
    cut.answer.some(line => line.includes(' A ')),
    false,
    'it has no A record',
  )
  const whole = await dig(dns.port, 'db40.service.consul', 'A', ['+tcp'])
  t.same(whole.flags, ['qr', 'aa', 'ra'], 'the TCP response is not truncated')
  t.same(typesOf(whole.answer), ['A', ...Array.from({ length: 41 }, () => 'CNAME')], 'it has the whole chain and the address')
})

void t.test('SRV names the external host, with the way to its address beside it', async t => {
  const { answer, additional } = await dig(dns.port, 'db2.service.consul', 'SRV', ['+bufsize=1232'])
  t.same(answer, ['db2.service.consul. 10 SRV 1 1 3306 2.example.com.'])
  t.same(typesOf(additional.filter(line => !line.includes(' TXT '))), ['A', 'CNAME', 'CNAME'])
})

void t.test('a node whose address is a name of ours has the address of that', async t => {
  const { answer } = await dig(dns.port, 'named.node.consul', 'A')
  t.same(answer, ['named.node.consul. 3600 CNAME plain.service.consul.', 'plain.service.consul. 0 A 10.0.0.4'])
})

void t.test('who asks for IPv6 addresses of an IPv4 host gets none, and no error', async t => {
  const { rcode, answer } = await dig(dns.port, 'db2.service.consul', 'AAAA')
  t.same(rcode, 'NOERROR', 'the query succeeds')
  t.same(typesOf(answer), ['CNAME', 'CNAME', 'CNAME'], 'the response has only the CNAME chain')
})

void t.test('no address is kept longer than its own zone allows', async t => {
  const ttls = async (name: string) =>
    (await dig(dns.port, name, 'A')).answer.map(line => Number(line.split(' ')[1])).toSorted((a, b) => b - a)
  t.same(await ttls('n0.node.consul'), [3600, 60])
  t.same(await ttls('db0.service.consul'), [3600, 60])
  t.same(await ttls('db2.service.consul'), [10, 10, 10, 10], 'as short as that of the service')
})
