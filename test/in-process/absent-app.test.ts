// The warning for a service at whose port nothing listens.
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import t from 'tap'
import { warnOfAbsentApp } from '../../src/in-process/absent-app.ts'
import { createLogger } from '../../src/lib/log.ts'

t.test('only a port without a listener is named', async t => {
  const lines: string[] = []
  const logger = createLogger({ stream: { write: (line: string) => lines.push(line) } })
  const server = createServer(socket => socket.on('error', () => {}).resume()).listen(0, '127.0.0.1')
  t.teardown(() => server.close())
  await once(server, 'listening')
  for (const port of [(server.address() as AddressInfo).port, 0, 1]) await warnOfAbsentApp({ address: '127.0.0.1', port }, logger)
  t.equal(lines.length, 1)
  t.match(JSON.parse(lines[0]!), { address: '127.0.0.1:1', msg: /correct the port of the service/ })
})
