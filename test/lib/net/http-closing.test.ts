// A closing HTTP server answers the connections that it has just accepted, and closes those that wait between two requests.
import { once } from 'node:events'
import { type AddressInfo, connect } from 'node:net'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { scrapeServer } from '../../../src/lib/net/scrape-server.ts'

const request = (connection: string) => `GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: ${connection}\r\n\r\n`

t.test('a new connection is answered after the server has closed, and a used one is closed', async t => {
  const server = scrapeServer(() => Promise.resolve('up 1'))
  server.keepAliveTimeout = 600_000
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const dial = () => connect((server.address() as AddressInfo).port, '127.0.0.1')
  const used = dial()
  used.write(request('keep-alive'))
  const [, response] = await once(server, 'request')
  await once(response, 'close')
  const fresh = dial()
  await once(server, 'connection')
  server.close()
  t.match(await text(used), 'up 1', 'the used connection ends')
  fresh.write(request('close'))
  t.match(await text(fresh), 'up 1', 'the new connection gets its response')
})
