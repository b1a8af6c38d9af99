/** A connection that is given up: over TCP the other side learns of it by a reset, over a unix socket by its end. */
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { resetSocket } from '../../../src/lib/node-internals/socket-reset.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

/** What a client sees of a connection that the server gives up at once. */
async function seen(t: Test, at: { path: string } | { port: number; host: string }): Promise<string | undefined> {
  const server = createServer(resetSocket)
  t.teardown(() => server.close())
  await new Promise<void>(resolve => server.listen(at, resolve))
  const address = server.address()
  const client = connect(typeof address === 'string' ? { path: address } : { port: address!.port, host: address!.address })
  return new Promise(resolve => {
    let code: string | undefined
    client.on('error', (error: NodeJS.ErrnoException) => (code = error.code))
    client.on('close', () => resolve(code))
    client.resume()
  })
}

t.test('a TCP connection is reset', async t => {
  t.equal(await seen(t, { port: 0, host: '127.0.0.1' }), 'ECONNRESET')
})

t.test('a unix socket, which has no reset, ends', async t => {
  const dir = temporaryDirectory('socket')
  t.equal(await seen(t, { path: join(dir, 's') }), undefined)
})
