// A DNS server on loopback with records that a test changes. Like a recursor, it answers with the CNAMEs of a name and the records at their end.
import { createSocket } from 'node:dgram'
import dnsPacket, { type StringAnswer } from 'dns-packet'

export interface ZoneServer {
  address: string
  records: StringAnswer[]
  /** Every query gets SERVFAIL. */
  isFailing: boolean
  /** No query is answered. */
  isSilent?: boolean
  queries: number
  close(): void
}

export async function startZoneServer(port = 0): Promise<ZoneServer> {
  const socket = createSocket('udp4')
  await new Promise<void>(resolve => socket.bind(port, '127.0.0.1', resolve))
  const zone: ZoneServer = {
    address: `127.0.0.1:${socket.address().port}`,
    records: [],
    isFailing: false,
    queries: 0,
    close: () => socket.close(),
  }
  const answersOf = (name: string, type: string): StringAnswer[] =>
    zone.records
      .filter(each => each.name === name && (each.type === type || each.type === 'CNAME'))
      .flatMap(each => (each.type === 'CNAME' ? [each, ...answersOf(each.data, type)] : [each]))
  socket.on('message', (message, from) => {
    const { id, questions = [] } = dnsPacket.decode(message)
    const name = questions[0]!.name.toLowerCase()
    const code = zone.isFailing ? 2 : zone.records.some(each => each.name === name) ? 0 : 3
    const answers = code === 0 ? answersOf(name, questions[0]!.type) : []
    zone.queries += 1
    if (zone.isSilent) return
    const flags = dnsPacket.RECURSION_DESIRED | dnsPacket.RECURSION_AVAILABLE | code
    socket.send(dnsPacket.encode({ type: 'response', id, flags, questions, answers }), from.port, from.address)
  })
  return zone
}
