// When `end()` completes in an app that is exiting. A file of its own, because that state cannot be undone.
import { once } from 'node:events'
import { Socket } from 'node:net'
import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { completeWritesWhenSent, connectFromApp } from '../../src/in-process/memory-socket.ts'
import { within } from '../support/until.ts'

completeWritesWhenSent()

/** The app has written and ended, and the proxy has read all of it. */
async function ended(): Promise<{ app: Socket; proxy: Socket }> {
  const app = new Socket()
  const proxy = connectFromApp(app, { port: 9000, hostName: undefined, isAnyProtocol: true })
  await once(app, 'connect')
  app.resume().end('last')
  await once(proxy.resume(), 'end')
  return { app, proxy }
}

t.test('it waits until the remote end has closed', async t => {
  const { app, proxy } = await ended()
  for (let i = 0; i < 50; i++) await turn()
  t.equal(app.writableFinished, false)
  proxy.end()
  await within('the socket closes', once(app, 'close'))
  t.equal(app.writableFinished, true)
})

t.test('it does not wait forever for a remote end that stays open', async t => {
  const { app, proxy } = await ended()
  await within('end() completes', once(app, 'finish'))
  t.equal(app.readableEnded, false)
  app.destroy()
  proxy.destroy()
})
