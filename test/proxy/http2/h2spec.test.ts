/** h2spec against the listener of a running sidecar pair. */
import t from 'tap'
import { h2specFailures, skip } from './h2spec.ts'
import { startApp, startHttp2Scene } from './scene.ts'

t.test('h2spec finds nothing', { skip, timeout: 600_000 }, async t => {
  const app = await startApp(stream => {
    stream.resume()
    // Late enough for what h2spec sends after the end of a request.
    stream.on('end', () =>
      setTimeout(() => {
        if (stream.destroyed) return
        stream.respond({ ':status': 200, 'content-type': 'text/plain' })
        if (!stream.writableEnded) stream.end('hello')
      }, 100),
    )
  })
  const scene = await startHttp2Scene(app.port, { protocol: 'http2' })
  t.teardown(async () => {
    await scene.close()
    app.close()
  })
  t.strictSame(await h2specFailures(t, scene.port), [])
})
