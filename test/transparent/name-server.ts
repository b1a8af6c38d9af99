/**
 * A name server for tests of captured DNS: `node name-server.js ADDRESS ANSWER [UPSTREAM]`. Every name has the address ANSWER, like a wildcard record, except
 * that the first label selects a behavior. With UPSTREAM it is a cache that forwards there.
 */
import { decode, encode, streamEncode, TRUNCATED_RESPONSE, type Packet } from 'dns-packet'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer, isIPv6 } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'

const [address, answer, upstream] = process.argv.slice(2) as [string, string, string | undefined]
const refused = 5
/** Longer than the timeout for the recursors of an agent. */
const slowMs = 2500

async function respond(query: Buffer): Promise<Packet[]> {
  const { id, questions = [], flags = 0 } = decode(query)
  const { name, type } = questions[0]!
  const reply = (more: Partial<Packet>): Packet => ({ type: 'response', id, questions, ...more })
  const soa = { type: 'SOA', name, data: { mname: name, rname: name } } as const
  const record = { type: 'A', name, data: answer } as const
  if (flags & 0x7800) return [reply({ flags: flags & 0x7800 })]
  if ((type as string) === 'AXFR') return [soa, record, soa].map(each => reply({ answers: [each] }))
  if (name.startsWith('slow.')) await delay(slowMs)
  if (name.startsWith('refused.')) return [reply({ flags: refused })]
  if (type === 'TXT') return [reply({ answers: Array.from({ length: 100 }, (_, i) => ({ type, name, data: `${i}`.padEnd(200, 'x') })) })]
  return [reply({ answers: type === 'A' ? [record] : [] })]
}

async function respondOverUdp(query: Buffer): Promise<Buffer> {
  if (upstream) {
    const own = createSocket('udp4')
    own.send(query, 53, upstream)
    return (await once(own, 'message').finally(() => own.close()))[0] as Buffer
  }
  const [reply] = await respond(query)
  return encode(encode(reply!).length > 512 ? { ...reply, answers: [], flags: TRUNCATED_RESPONSE } : reply!)
}

const udp = createSocket(isIPv6(address) ? 'udp6' : 'udp4').bind(53, address)
udp.on('message', (query, from) => void respondOverUdp(query).then(reply => udp.send(reply, from.port, from.address)))
const tcp = createServer(socket => {
  socket.on('error', () => {})
  socket.on('data', (bytes: Buffer) => void respond(bytes.subarray(2)).then(all => all.map(each => socket.write(streamEncode(each)))))
}).listen(53, address)
await Promise.all([once(udp, 'listening'), once(tcp, 'listening')])
// The queries of a cache are captured like those of the app.
if (upstream) process.setuid!(1001)
console.log('listening')
