/** Detects TCP calls that fail after the app has closed its side, which would otherwise look like successful one-way traffic. */
import type { ClientSocket } from '../sockets/client-socket.ts'

const timeoutMs = 5000

/**
 * Calls `count` if the app has ended its stream without receiving a byte, and the server then resets the connection or stays silent. A
 * healthy server responds or closes its side, even if it only receives.
 */
export function watchAbandoned(app: ClientSocket, count: () => void): ClientSocket {
  let isSettled = false
  const isUnserved = () => !isSettled && app.bytesWritten === 0 && !app.writableEnded
  app.on('end', () => {
    if (!isUnserved()) return
    const settle = () => {
      clearTimeout(timer)
      if (isUnserved()) count()
      isSettled = true
    }
    const timer = setTimeout(settle, timeoutMs).unref()
    app.once('close', settle)
  })
  return app
}
