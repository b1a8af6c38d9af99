/** Detects TCP calls that fail after the app has closed its side, which would otherwise look like successful one-way traffic. */
import type { Socket } from 'node:net'

const patienceMs = 5000

/**
 * Calls `count` if the app has ended its stream without receiving a byte, and the server then resets the connection or stays silent. A
 * healthy server responds or closes its side, even if it only receives.
 */
export function watchAbandoned(app: Socket, count: () => void): Socket {
  const isUnserved = () => app.bytesWritten === 0 && !app.writableEnded
  return app.once('end', () => {
    if (!isUnserved()) return
    const settle = () => {
      clearTimeout(timer)
      app.off('close', settle)
      if (isUnserved()) count()
    }
    const timer = setTimeout(settle, patienceMs).unref()
    app.once('close', settle)
  })
}
