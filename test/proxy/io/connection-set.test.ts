// After its app has exited, a proxy waits for callers that still receive bytes, and not for silent ones.
import { EventEmitter } from 'node:events'
import t from 'tap'
import type { ByteStream } from '../../../src/proxy/io/byte-stream.ts'
import { ConnectionRegistry } from '../../../src/proxy/io/connection-set.ts'
import { within } from '../../support/until.ts'

t.test('a connection is silent once it has nothing queued', async t => {
  const registry = new ConnectionRegistry()
  const socket = Object.assign(new EventEmitter(), { bytesWritten: 10, writableLength: 10 })
  registry.group('inbound').add(socket as unknown as ByteStream)
  setTimeout(() => (socket.writableLength = 0), 100)
  await within('the wait ends', registry.whenSilent('inbound', { limitMs: 3_600_000, quietMs: 1 }))
  t.equal(socket.writableLength, 0, 'not before the last bytes have left')
})
